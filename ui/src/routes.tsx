/** Console routes, relative to `/ui`. Views not needed for the initial page load are loaded on demand. */
import { Compass } from "lucide-react";
import { Route, Switch } from "wouter";
import { Overview } from "./applications/Overview";
import { deferred, Empty, Page } from "./components";
import { KindsPage } from "./lists/KindsPage";
import { ListPage } from "./lists/ListPage";

const ObjectPage = deferred(() => import("./objects/ObjectPage"));
const CreatePage = deferred(() => import("./editor/CreatePage"));
const LogsPage = deferred(() => import("./logs/LogsPage"));
const ApplicationPage = deferred(() => import("./applications/ApplicationPage"));

/** Renders the view for the current URL. */
export function Routes() {
  return (
    <Switch>
      <Route path="/" component={Overview} />
      <Route path="/applications/:namespace/:kind/:name" component={ApplicationPage} />
      <Route path="/r" component={KindsPage} />
      <Route path="/r/:id" component={ListPage} />
      <Route path="/r/:id/:namespace/:name/:tab?">{(params) => <ObjectPage params={params} />}</Route>
      <Route path="/create" component={CreatePage} />
      <Route path="/logs" component={LogsPage} />
      <Route>
        <Page title="Not found">
          <Empty icon={Compass} title="This page does not exist." />
        </Page>
      </Route>
    </Switch>
  );
}
