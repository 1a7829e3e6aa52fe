// Runs first in a bundle, and makes stack traces show the source files. bundle.mjs writes their positions next to it.
// Node.js's --enable-source-maps would read a source map at each start, and take seconds to decode it.
import { readFileSync } from 'node:fs';

const format = Error.prepareStackTrace;
let positions;

Error.prepareStackTrace = (error, sites) => format(error, sites.map(describe));

function describe(site) {
  if (site.getFileName() !== import.meta.url) return site;
  positions ??= JSON.parse(readFileSync(`${import.meta.filename}.positions`, 'utf8'));

  const index = 2 * (site.getLineNumber() - 1);
  const file = positions.files[positions.lines[index]];
  if (!file) return site;
  const position = `${file}:${positions.lines[index + 1]}`;
  return site.getFunctionName() ? `${site.getFunctionName()} (${position})` : position;
}
