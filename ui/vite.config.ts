/** Builds `dist/`: content-hashed files in `assets/`, their gzip variants, and third-party licenses. */
import { appendFileSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { gzipSync } from "node:zlib";
import optimizeLocales from "@react-aria/optimize-locales-plugin";
import type { Plugin } from "vite";
import { defineConfig } from "vitest/config";

/** Budget for the total gzipped size. The build fails if it is exceeded. */
const MAX_COMPRESSED_BYTES = 700_000;
const LICENSES = "licenses.txt";

export default defineConfig({
  base: "/ui/",
  // The server replaces this placeholder with a new nonce for each response.
  html: { cspNonce: "__CSP_NONCE__" },
  plugins: [{ ...optimizeLocales.vite({ locales: ["en-US"] }), enforce: "pre" }, precompress()],
  // Use Preact as a drop-in replacement for React; see docs/contributing/decisions/0018-preact.md.
  resolve: { alias: { "react-dom": "preact/compat", react: "preact/compat" } },
  build: {
    target: ["chrome123", "firefox128", "safari17.5"],
    // The Content Security Policy does not allow data: URLs for fonts.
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
      // Vite collects licenses only for code, so add the font license.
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
      if (total > MAX_COMPRESSED_BYTES)
        this.error(`compressed size of ${total} bytes exceeds the budget of ${MAX_COMPRESSED_BYTES} bytes`);
      this.info(`compressed size: ${total} bytes`);
    },
  };
}
