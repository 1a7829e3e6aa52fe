// Responds with its variables and with those of the project's files that are in the image.
// The volume, `data`, is not in the project's directory, which a server may publish.
import { existsSync } from 'node:fs';
import { createServer } from 'node:http';
import greeting from 'greeter';

const paths: string[] = ['dist/built', 'node_modules/greeter', 'node_modules/tool', '.env', 'key.pem', 'data'];
const facts = [greeting, process.env.MODE, process.env.npm_package_version, __dirname, ...paths.filter(existsSync)];

createServer((_, response) => response.end(facts.join(' '))).listen(Number(process.argv[3]));
