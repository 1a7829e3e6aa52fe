/** The first view. */
import { useList } from "../api/hooks";
import { PODS } from "../api/resources";
import { Card, Page } from "../components";
import { useNamespace } from "../session/namespace";

/** What runs in the chosen namespace. */
export function Overview() {
  const pods = useList(PODS, { namespace: useNamespace() });
  return (
    <Page title="Overview">
      <Card>{pods.items.length} pods</Card>
    </Page>
  );
}
