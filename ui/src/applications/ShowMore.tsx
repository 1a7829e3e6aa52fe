/** Incremental display of long lists, which keeps rendering cost independent of cluster size. */
import { type ReactNode, useState } from "react";
import { COUNT } from "../charts/units";
import { Button } from "../components";

/** Returns the visible items and a footer that reveals `step` more. */
export function useShowMore<T>(items: readonly T[], step: number): [visible: T[], footer: ReactNode] {
  const [limit, setLimit] = useState(step);
  const footer = items.length > limit && (
    <div className="show-more">
      <span className="muted">{`${limit} of ${COUNT.format(items.length)}`}</span>
      <Button variant="quiet" onPress={() => setLimit(limit + step)}>
        Show more
      </Button>
    </div>
  );
  return [items.slice(0, limit), footer];
}
