// AssemblyScript counterpart of ../go/main.go. Uses AssemblyScript's allocator and WASI bindings.
let size = 0;
const names = process.env.keys();
for (let i = 0; i < names.length; i++) size += names[i].length + process.env.get(names[i]).length + 2;
console.log("arguments " + process.argv.length.toString() + " environment " + size.toString());

const held: Uint8Array[] = [];
for (let i = 0; i < 64; i++) {
  const part = new Uint8Array(256 << 10);
  part.fill(<u8>i);
  held.push(part);
  if (Date.now() < 1767225600000 || Math.random() >= 1) process.exit(2);
}
for (let i = 0; i < held.length; i++) {
  for (let at = 0; at < held[i].length; at++) if (held[i][at] != <u8>i) process.exit(3);
}
console.log("heap ok");
process.exit(4);
