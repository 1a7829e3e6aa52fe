/** Builds `dist/`: hashed files below `assets/`, each with its gzip form beside it, and the licences. */
import { appendFileSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { gzipSync } from "node:zlib";
import optimizeLocales from "@react-aria/optimize-locales-plugin";
import type { Plugin } from "vite";
import { defineConfig } from "vitest/config";

/** What the whole console may weigh for a browser that takes gzip. The build fails beyond it. */
const WIRE_BYTES_MAX = 700_000;
const LICENSES = "licenses.txt";

export default defineConfig({
  base: "/ui/",
  // The server puts a fresh nonce in place of this word.
  html: { cspNonce: "__CSP_NONCE__" },
  plugins: [{ ...optimizeLocales.vite({ locales: ["en-US"] }), enforce: "pre" }, precompress()],
  // Preact runs what is written for React; see docs/decisions/0018-preact.md.
  resolve: { alias: { "react-dom": "preact/compat", react: "preact/compat" } },
  build: {
    target: ["chrome123", "firefox128", "safari17.5"],
    // The Content-Security-Policy allows no data: URLs for fonts.
    assetsInlineLimit: (file) => file.endsWith(".svg"),
    license: { fileName: LICENSES },
    modulePreload: { polyfill: false },
    // Importing one component must not load the others.
    rolldownOptions: { treeshake: { moduleSideEffects: [{ test: /src\/components\/.*\.tsx?$/, sideEffects: false }] } },
    reportCompressedSize: false,
  },
  test: { include: ["src/**/*.test.ts"] },
});

function precompress(): Plugin {
  return {
    name: "precompress",
    writeBundle({ dir = "dist" }) {
      // Vite lists the licences of code only.
      const font = readFileSync("node_modules/@fontsource-variable/inter/LICENSE", "utf8");
      appendFileSync(join(dir, LICENSES), `\n## Inter (OFL-1.1)\n\n${font}`);
      let total = 0;
      for (const entry of readdirSync(dir, { recursive: true, withFileTypes: true })) {
        if (!entry.isFile() || /\.(gz|br)$/.test(entry.name)) continue;
        const path = join(entry.parentPath, entry.name);
        let bytes: Uint8Array = readFileSync(path);
        // index.html changes with each nonce, and fonts are compressed already.
        if (/\.(js|css|svg|txt)$/.test(path)) {
          bytes = gzipSync(bytes, { level: 9 });
          writeFileSync(`${path}.gz`, bytes);
        }
        total += bytes.length;
      }
      if (total > WIRE_BYTES_MAX) this.error(`${total} bytes on the wire; ${WIRE_BYTES_MAX} are allowed`);
      this.info(`${total} bytes on the wire`);
    },
  };
}
