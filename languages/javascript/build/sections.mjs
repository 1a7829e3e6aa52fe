// Adds data to a WebAssembly module in the binary format. The text format is too slow for megabytes of data.

const PAGE_BYTES = 65536;
const HEADER_BYTES = 8;
const MEMORY_SECTION = 5;
const START_SECTION = 8;
const DATA_SECTION = 11;
const DATA_COUNT_SECTION = 12;
const HAS_MAXIMUM = 1;
const I32_CONST = 0x41;
const END = 0x0b;
/** The first byte of a data segment. */
const ACTIVE = 0;
const PASSIVE = 1;
/** The runtime cannot address 2 GiB or more. A fragmented heap could reach that within the engine's own limit. */
const PAGES_MAX = 32767;

/**
 * Returns the module with `bytes` as the content of its only data segment, which is passive.
 * @param {Uint8Array} module
 * @param {Uint8Array} bytes
 * @returns {Buffer}
 */
export function withPassiveData(module, bytes) {
  return editSections(module, { [DATA_SECTION]: () => [Buffer.of(1, PASSIVE), leb128(bytes.length), bytes] });
}

/**
 * Returns the module with `snapshot` as its initial memory, which replaces its active segments and its start function.
 * The host maps that memory copy-on-write, so a process pays only for the pages that it changes.
 * @param {Uint8Array} module
 * @param {Uint8Array} snapshot
 * @returns {Buffer}
 */
export function withInitialMemory(module, snapshot) {
  const segment = [Buffer.of(ACTIVE, I32_CONST, 0, END), leb128(snapshot.length), snapshot];
  return editSections(module, {
    [MEMORY_SECTION]: () => [1, HAS_MAXIMUM, snapshot.length / PAGE_BYTES, PAGES_MAX].map(leb128),
    [START_SECTION]: () => [],
    [DATA_COUNT_SECTION]: (content) => [leb128(readLeb128(content, 0).value + 1)],
    [DATA_SECTION](content) {
      const segments = withoutActiveData(content);
      return [leb128(segments.length + 1), ...segments, ...segment];
    },
  });
}

/**
 * Returns the segments of a data section. Active ones become empty and passive, so that no index changes.
 * @param {Uint8Array} content
 * @returns {Uint8Array[]}
 */
function withoutActiveData(content) {
  const segments = [];
  for (let offset = readLeb128(content, 0).end; offset < content.length;) {
    const start = offset++;
    const isActive = content[start] === ACTIVE;
    // The address is a constant, or a sum of constants.
    while (isActive && content[offset++] !== END) {
      if (content[offset - 1] === I32_CONST) offset = readLeb128(content, offset).end;
    }
    const length = readLeb128(content, offset);
    offset = length.end + length.value;
    segments.push(isActive ? Buffer.of(PASSIVE, 0) : content.subarray(start, offset));
  }
  return segments;
}

/**
 * @param {Uint8Array} module
 * @param {Record<number, (content: Uint8Array) => Uint8Array[]>} edits By section ID. No parts remove the section.
 * @returns {Buffer}
 */
function editSections(module, edits) {
  const parts = [module.subarray(0, HEADER_BYTES)];
  for (let offset = HEADER_BYTES; offset < module.length;) {
    const id = module[offset];
    const { value: length, end: start } = readLeb128(module, offset + 1);
    offset = start + length;

    const original = module.subarray(start, offset);
    const content = id in edits ? Buffer.concat(edits[id](original)) : original;
    if (content.length > 0) parts.push(Buffer.of(id), leb128(content.length), content);
  }
  return Buffer.concat(parts);
}

/**
 * @param {Uint8Array} bytes
 * @param {number} start
 * @returns {{ value: number, end: number }}
 */
function readLeb128(bytes, start) {
  let value = 0;
  let end = start;
  do {
    value |= (bytes[end] & 0x7f) << (7 * (end - start));
  } while (bytes[end++] & 0x80);
  return { value, end };
}

/**
 * @param {number} value
 * @returns {Buffer}
 */
function leb128(value) {
  return value < 0x80 ? Buffer.of(value) : Buffer.concat([Buffer.of((value & 0x7f) | 0x80), leb128(value >>> 7)]);
}
