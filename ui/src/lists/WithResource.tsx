/** From the name of a resource in an address to the resource. */
import { Shapes } from "lucide-react";
import type { ReactNode } from "react";
import { type DiscoveredResource, findById, refreshDiscovery, useDiscovery } from "../api/discovery";
import { useAsync } from "../api/hooks";
import { Empty, ErrorNotice, Loading, Page } from "../components";

/** Renders `children` with the resource named `id`, or says that the server has none. */
export function WithResource({ id, children }: { id: string; children: (resource: DiscoveredResource) => ReactNode }) {
  const { resources, loading, error } = useDiscovery();
  const resource = findById(resources, id);
  // Its definition may be newer than what was discovered.
  const again = useAsync(resource || loading ? undefined : id, refreshDiscovery);
  if (resource) return children(resource);
  if (loading || again.loading) return <Loading />;
  return (
    <Page title={id}>
      {error ? <ErrorNotice error={error} /> : <Empty icon={Shapes} title="This cluster has no such resource." />}
    </Page>
  );
}
