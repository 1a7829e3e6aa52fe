/** This tab's bearer token. It is kept in `sessionStorage`, so the browser never sends it automatically. */
import { persistedStore } from "../store";

/** Empty when signed out. */
export const token = persistedStore("sessionStorage", "coracle.token");
