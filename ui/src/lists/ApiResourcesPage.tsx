/** Lists all API resources by group. */
import "./lists.css";
import { SearchX } from "lucide-react";
import { useEffect, useState } from "react";
import { Link } from "wouter";
import { refreshDiscovery, useDiscovery } from "../api/discovery";
import { listRoute } from "../api/resources";
import { Card, EmptyState, ErrorNotice, Loading, Page, SearchField } from "../components";
import { pluralTitle } from "./columns";

/** The route `/r`. */
export function ApiResourcesPage() {
  const { resources, loading, error } = useDiscovery();
  const [filter, setFilter] = useState("");
  useEffect(() => void refreshDiscovery(), []);
  const visible = resources.filter(({ plural, group, shortNames }) =>
    `${plural}.${group} ${shortNames.join(" ")}`.includes(filter.trim().toLowerCase()),
  );
  return (
    <Page title="API resources">
      <ErrorNotice error={error} />
      <div className="row">
        <SearchField label="Filter resources" value={filter} onChange={setFilter} />
      </div>
      {loading && <Loading />}
      {filter && visible.length === 0 && <EmptyState icon={SearchX} title="No results match the filter" />}
      <div className="kinds">
        {[...new Set(visible.map(({ group }) => group))].map((group) => (
          <Card key={group} title={group || "Core"}>
            {visible
              .filter((resource) => resource.group === group)
              .map((resource) => (
                <Link key={resource.plural} href={listRoute(resource)}>
                  <span className="truncate">{pluralTitle(resource)}</span>
                  <code className="muted">{resource.shortNames[0]}</code>
                </Link>
              ))}
          </Card>
        ))}
      </div>
    </Page>
  );
}
