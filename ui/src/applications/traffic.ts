/** Which of the history's routes lead to an application. */
import type { History, Series } from "../charts/history";
import type { Application } from "./application";

/** A lookup of the series of an application. A route to several Services has a series for each. */
export function routeSeries(history: History): (application: Application) => Series[] {
  const byRoute = new Map<string, Series>();
  for (const series of history.select("route")) {
    byRoute.set([series.namespace, series.routeKind, series.name, series.service].join("/"), series);
  }
  return ({ routes, services }) =>
    routes.flatMap(({ namespace, kind, name }) =>
      services.flatMap(({ metadata }) => byRoute.get([namespace, kind, name, metadata.name].join("/")) ?? []),
    );
}
