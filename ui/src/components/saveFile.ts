/** Downloads of data that the page already holds. */

/** Saves `parts` as a file. The type is always binary, so that the browser never renders them on the console's origin. */
export function saveFile(name: string, parts: BlobPart[]): void {
  const href = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  URL.revokeObjectURL(href);
}
