/** Console routes, relative to `/ui`. Views not needed for the initial page load are loaded on demand. */
import { Compass } from "lucide-react";
import { Route, Switch } from "wouter";
import { Overview } from "./applications/Overview";
import { EmptyState, lazyComponent, Page } from "./components";
import { ApiResourcesPage } from "./lists/ApiResourcesPage";
import { ListPage } from "./lists/ListPage";

const ObjectPage = lazyComponent(() => import("./objects/ObjectPage"));
const CreatePage = lazyComponent(() => import("./editor/CreatePage"));
const LogsPage = lazyComponent(() => import("./logs/LogsPage"));
const HealthPage = lazyComponent(() => import("./health/HealthPage"));
const TokensPage = lazyComponent(() => import("./tokens/TokensPage"));
const ApplicationPage = lazyComponent(() => import("./applications/ApplicationPage"));

/** Renders the view for the current URL. */
export function Routes() {
  return (
    <Switch>
      <Route path="/" component={Overview} />
      <Route path="/applications/:namespace/:kind/:name" component={ApplicationPage} />
      <Route path="/r" component={ApiResourcesPage} />
      <Route path="/r/:id" component={ListPage} />
      <Route path="/r/:id/:namespace/:name/:tab?">{(params) => <ObjectPage params={params} />}</Route>
      <Route path="/create" component={CreatePage} />
      <Route path="/logs" component={LogsPage} />
      <Route path="/tokens" component={TokensPage} />
      <Route path="/health" component={HealthPage} />
      <Route>
        <Page title="Not found">
          <EmptyState icon={Compass} title="This page does not exist." />
        </Page>
      </Route>
    </Switch>
  );
}
