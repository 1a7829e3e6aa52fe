/**
 * Adapts xterm.js to the Content Security Policy. Its DOM renderer creates `<style>` elements and `style` attributes
 * but has no nonce option. This module adds the nonce to those elements and sets inline styles through the CSSOM.
 */
import "@xterm/xterm/css/xterm.css";
import { Terminal } from "@xterm/xterm";
import { styleNonce } from "../csp";

/** Scrollback buffer size. */
const SCROLLBACK_LINES = 5000;

/** The terminal is dark in both themes because most commands assume a dark background. */
const THEME = { background: "#0b0f12", foreground: "#dbe2e8", cursor: "#56c5d8", selectionBackground: "#28505c" };

/** Opens a terminal in `parent`. Terminal output cannot open links or access the clipboard. */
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
  // xterm.js creates all of its stylesheets during `open`.
  Object.defineProperty(document, "createElement", { value: createElement, configurable: true });
  try {
    terminal.open(parent);
  } finally {
    Reflect.deleteProperty(document, "createElement");
  }
  // Tab is sent to the shell, so reserve Shift+Tab for moving focus out of the terminal.
  terminal.attachCustomKeyEventHandler((event) => !(event.key === "Tab" && event.shiftKey));
  return terminal;
}

function createElement(tag: string): HTMLElement {
  const element = Document.prototype.createElement.call(document, tag) as HTMLElement;
  if (tag === "style") element.nonce = styleNonce();
  return element;
}

// xterm.js renders true-color cells as spans with a `style` attribute.
HTMLSpanElement.prototype.setAttribute = function (name, value) {
  if (name === "style") this.style.cssText = value;
  else Element.prototype.setAttribute.call(this, name, value);
};
