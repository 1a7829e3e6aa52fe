/** Long lists begin with a part, so that a large cluster costs no more to draw than a small one. */
import { type ReactNode, useState } from "react";
import { COUNT } from "../charts/units";
import { Button } from "../components";

/** The first `step` items, and below them what asks for as many again. */
export function useShowMore<T>(items: readonly T[], step: number): [shown: T[], footer: ReactNode] {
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
