/** The Content Security Policy allows only `<style>` elements that carry the page's nonce. */

/** Returns the page's CSP nonce. */
export function styleNonce(): string {
  return document.querySelector<HTMLMetaElement>("meta[property=csp-nonce]")?.nonce ?? "";
}
