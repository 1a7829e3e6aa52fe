/** Catches rendering errors in a view so that navigation keeps working. */
import { Component, type ReactNode } from "react";
import { Button, Notice, Page } from "../components";

/** Renders its children or an error page. Resets when `location` changes. */
export class ErrorBoundary extends Component<{ location: string; children: ReactNode }, { error?: Error }> {
  override state: { error?: Error } = {};

  static getDerivedStateFromError(error: Error) {
    return { error };
  }

  override componentDidUpdate(before: { location: string }) {
    if (this.state.error && before.location !== this.props.location) this.setState({ error: undefined });
  }

  override render() {
    if (!this.state.error) return this.props.children;
    return (
      <Page
        title="Failed to display this page"
        actions={<Button onPress={() => window.location.reload()}>Reload</Button>}
      >
        <Notice tone="error" title="If the server was recently upgraded, reload the page.">
          {this.state.error.message}
        </Notice>
      </Page>
    );
  }
}
