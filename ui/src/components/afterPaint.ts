/** Renderings that need not hold up the next frame. */
import { useEffect, useState } from "react";
import { painted } from "../api/priority";

/** `value`, a frame late: what was typed or listed is painted before what follows from it is computed. */
export function useAfterPaint<T>(value: T, initial = value): T {
  const [late, setLate] = useState(initial);
  useEffect(() => void painted().then(() => setLate(() => value)), [value]);
  return late;
}
