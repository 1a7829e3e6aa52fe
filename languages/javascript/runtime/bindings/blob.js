// The contents of a `Blob`, which are immutable and in memory.
import { asBytes } from '../engine.js';
import { concatBytes } from '../text.js';

const CHUNK_BYTES = 65536;
const END = 0;
const CONTINUE = 1;

class BlobHandle {
  constructor(bytes) {
    this.bytes = bytes;
  }

  slice(start, end) {
    return new BlobHandle(this.bytes.subarray(start, end));
  }

  getReader() {
    let offset = 0;
    const pull = (callback) => {
      if (offset >= this.bytes.length) return callback(END);
      offset += CHUNK_BYTES;
      callback(CONTINUE, this.bytes.slice(offset - CHUNK_BYTES, offset).buffer);
    };
    // Data is always available, so a reader never waits.
    return { pull, setWakeup() {} };
  }
}

/** Always copies, because the application can still change a source. */
const join = (sources) => concatBytes([new Uint8Array(0), ...sources]);

export default function blob({ require }) {
  const objects = new Map();
  return {
    concat: (buffers) => join(buffers.map(asBytes)).buffer,
    createBlob: (sources) =>
      new BlobHandle(join(sources.map((item) => (item instanceof BlobHandle ? item.bytes : asBytes(item))))),
    createBlobFromFilePath(path) {
      const bytes = join([require('fs').readFileSync(path)]);
      return { blob: new BlobHandle(bytes), size: bytes.length };
    },
    getDataObject: (id) => objects.get(id),
    revokeObjectURL: (url) => objects.delete(url.replace('blob:nodedata:', '')),
    storeDataObject: (id, ...entry) => objects.set(id, entry),
  };
}
