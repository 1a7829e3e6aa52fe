/** Every route of the console, below `/ui`. Views that the first one does not need are loaded when asked for. */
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

/** The view of the current address. */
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
          <Empty icon={Compass} title="The console has no such page." />
        </Page>
      </Route>
    </Switch>
  );
}
