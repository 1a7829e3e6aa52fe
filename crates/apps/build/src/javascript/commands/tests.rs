//! Each row has a start command and what a container runs instead.

use super::*;
use crate::javascript::tests::directory;

const MANIFEST: &str = r#"{
    "main": "server.js",
    "dependencies": {"@scope/cli": ""},
    "scripts": {
        "start": "node server.js --port $PORT",
        "build": "tsc",
        "premigrate": "tool check",
        "migrate": "cross-env A='b c' node api/main.js",
        "postmigrate": "node server.js done",
        "inside": "cd api && node main.js",
        "loop": "npm run loop"
    }
}"#;
const FILES: [(&str, &str); 8] = [
    ("package.json", MANIFEST),
    ("server.js", ""),
    ("bin/www", ""),
    ("src/main.ts", ""),
    ("api/main.js", ""),
    ("api/package.json", r#"{"name": "@shop/api", "version": "1.0.0", "scripts": {"start": "node main"}}"#),
    ("dist/index.html", ""),
    ("node_modules/@scope/cli/package.json", r#"{"bin": {"tool": "./cli.js"}}"#),
];

fn rewrite(files: &[(&str, &str)], command: &str) -> (Rewritten, Needs) {
    let dir = directory(files);
    let sources = files.iter().map(|(name, _)| ((*name).to_owned(), dir.path().join(name))).collect();
    let mut rewriter = Rewriter::new(dir.path(), &sources, &BTreeMap::new(), true);
    (rewriter.rewrite(command), rewriter.needs)
}

#[test]
fn rewrites_commands_to_node() {
    let tool = "node /app/node_modules/@scope/cli/cli.js";
    let api = "export npm_package_name=@shop/api npm_package_version=1.0.0; cd /app/api && node main";
    for (command, expected) in [
        ("npm start", "node server.js --port $PORT"),
        ("exec npm run --silent start -- -v \"$A\"", "node server.js --port $PORT -v \"$A\""),
        ("yarn start -v", "node server.js --port $PORT -v"),
        ("node --run start", "node server.js --port $PORT"),
        ("PORT=1 pnpm start", "export PORT=1 && node server.js --port $PORT"),
        ("A=1 npm start; node .", "A=1 node server.js --port $PORT; node ."),
        ("npm run migrate", &format!("{tool} check && A='b c' node api/main.js && node server.js done")),
        ("npm run inside && node server", "cd api && node main.js && cd /app && node server"),
        ("npm ci && npm run build && tsc -p . && ./bin/www", "node ./bin/www"),
        ("npm start -w @shop/api", api),
        ("npm --prefix=api start", api),
        ("pnpm --filter ./api start", api),
        ("yarn workspace @shop/api start", api),
        ("npx -y tool a", &format!("{tool} a")),
        ("yarn tool", tool),
        ("node node_modules/.bin/tool", tool),
        ("dotenv -e .env -- node server.js", "node server.js"),
        (
            "node --env-file .env --watch -r dotenv/config .",
            "node --env-file-if-exists=.env -r dotenv/config .",
        ),
        ("cd /app/api && node /app/server.js", "cd /app/api && node /app/server.js"),
        ("node -e 'a()' b", "node -e 'a()' b"),
        ("node --no-warnings - -a", "node --no-warnings - -a"),
        ("nodemon -w src --ext js server.js a", "node server.js a"),
        ("nodemon --exec ts-node src/main.ts", "node /app/src/main.ts.cjs"),
        ("tsx watch src/main.ts", "node /app/src/main.ts.cjs"),
        ("node --import tsx -r ./src/main.ts server.js", "node -r /app/src/main.ts.cjs server.js"),
    ] {
        assert_eq!(rewrite(&FILES, command).0.as_deref(), Ok(expected), "{command}");
    }
}

#[test]
fn names_what_cannot_run() {
    for (command, reason) in [
        ("npm run loop", "its scripts run each other too often"),
        ("npm run missing", "package.json has no script named missing"),
        ("npm start --workspaces", "the option --workspaces of npm is not supported"),
        ("node missing.js", "missing.js does not exist after the build"),
        ("./start.sh", "./start.sh needs a shell"),
        ("concurrently a b", "concurrently needs child processes"),
        ("curl a", "curl is not a program of one of the project's dependencies"),
    ] {
        assert_eq!(rewrite(&FILES, command).0, Err(reason.to_owned()), "{command}");
    }
}

#[test]
fn records_what_the_commands_need() {
    let needs = rewrite(&FILES, "tsc && tool && node api/main").1;
    assert_eq!(needs.compilations, [(String::new(), "tsc".to_owned())]);
    assert_eq!(Vec::from_iter(needs.programs), [(String::new(), "@scope/cli".to_owned())]);
    assert_eq!(Vec::from_iter(needs.modules), ["api/main.js"]);
    assert_eq!(Vec::from_iter(rewrite(&FILES, "node -").1.modules), ["package.json"]);
    assert!(rewrite(&FILES, "vite preview").1.site.unwrap().ends_with("dist"));
}

#[test]
fn starts_the_server_that_a_framework_has_built() {
    let manifest = r#"{"devDependencies": {"next": "", "astro": "", "@sveltejs/kit": ""}}"#;
    let next = ".next/standalone/server.js";
    for (built, command, expected) in [
        (next, "next start -p $P", "export HOSTNAME=0.0.0.0; PORT=$P node next-server.js"),
        (next, "node .next/standalone/server.js", "export HOSTNAME=0.0.0.0; node next-server.js"),
        (".output/server/index.mjs", "npm start", "node .output/server/index.mjs"),
        ("dist/server/entry.mjs", "npm start", "export HOST=${HOST:-0.0.0.0}; node dist/server/entry.mjs"),
        (
            "build/handler.js",
            "node build",
            "export PROTOCOL_HEADER=${PROTOCOL_HEADER-x-forwarded-proto}; node build/index.js",
        ),
    ] {
        let (rewritten, needs) =
            rewrite(&[("package.json", manifest), (built, ""), ("build/index.js", "")], command);
        assert_eq!(rewritten.as_deref(), Ok(expected));
        assert!(needs.modules.is_empty() && needs.servers.len() == 1, "{command}");
    }
}
