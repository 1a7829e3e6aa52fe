/** Maps route metrics to applications. */
import type { History, Series } from "../charts/history";
import type { Application } from "./application";

/** Returns a function that looks up an application's route series. A route has one series per backend Service. */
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
