/** Every route of the console, below `/ui`. Views that the first one does not need are loaded when asked for. */
import { Compass } from "lucide-react";
import { Route, Switch } from "wouter";
import { Overview } from "./applications/Overview";
import { Empty, Page } from "./components";

/** The view of the current address. */
export function Routes() {
  return (
    <Switch>
      <Route path="/" component={Overview} />
      <Route>
        <Page title="Not found">
          <Empty icon={Compass} title="The console has no such page." />
        </Page>
      </Route>
    </Switch>
  );
}
