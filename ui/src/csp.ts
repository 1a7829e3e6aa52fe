/** The Content-Security-Policy allows a `<style>` only with the nonce that came with the page. */

/** The nonce of this page. */
export function styleNonce(): string {
  return document.querySelector<HTMLMetaElement>("meta[property=csp-nonce]")?.nonce ?? "";
}
