/**
 * xterm.js under the Content-Security-Policy. Its DOM renderer makes `<style>` elements and sets `style` attributes,
 * and has no option for a nonce. So its sheets get the nonce as they are made, and its attributes go through the CSSOM.
 */
import "@xterm/xterm/css/xterm.css";
import { Terminal } from "@xterm/xterm";
import { styleNonce } from "../csp";

/** Lines that can be scrolled back to. */
const SCROLLBACK_LINES = 5000;

/** A terminal is dark in both themes: programs choose their colours for that. */
const THEME = { background: "#0b0f12", foreground: "#dbe2e8", cursor: "#56c5d8", selectionBackground: "#28505c" };

/** Opens a terminal in `parent`. What a program prints can neither open a link nor reach the clipboard. */
export function openTerminal(parent: HTMLElement): Terminal {
  const terminal = new Terminal({
    theme: THEME,
    fontFamily: getComputedStyle(parent).getPropertyValue("--mono"),
    fontSize: 13,
    lineHeight: 1.25,
    minimumContrastRatio: 4.5,
    scrollback: SCROLLBACK_LINES,
    linkHandler: { activate() {} },
  });
  // All sheets are made while the terminal opens.
  Object.defineProperty(document, "createElement", { value: createElement, configurable: true });
  try {
    terminal.open(parent);
  } finally {
    Reflect.deleteProperty(document, "createElement");
  }
  // Tab belongs to the shell, so Shift-Tab is the keyboard's way out.
  terminal.attachCustomKeyEventHandler((event) => !(event.key === "Tab" && event.shiftKey));
  return terminal;
}

function createElement(tag: string): HTMLElement {
  const element = Document.prototype.createElement.call(document, tag) as HTMLElement;
  if (tag === "style") element.nonce = styleNonce();
  return element;
}

// Cells with a colour outside the palette are spans with a `style` attribute.
HTMLSpanElement.prototype.setAttribute = function (name, value) {
  if (name === "style") this.style.cssText = value;
  else Element.prototype.setAttribute.call(this, name, value);
};
