/** The bearer token of this tab. It is in `sessionStorage`, so no request carries it unless the page adds it. */
import { persisted } from "../store";

/** Empty while nobody is signed in. */
export const token = persisted("sessionStorage", "coracle.token");
