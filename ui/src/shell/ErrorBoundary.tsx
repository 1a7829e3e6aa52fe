/** Keeps a view that fails from taking the navigation with it. */
import { Component, type ReactNode } from "react";
import { Button, Notice, Page } from "../components";

/** Shows its children, or why they failed. It tries again at another `location`. */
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
      <Page title="This view failed" actions={<Button onPress={() => window.location.reload()}>Reload</Button>}>
        <Notice tone="bad" title="If the server was updated meanwhile, reloading helps.">
          {this.state.error.message}
        </Notice>
      </Page>
    );
  }
}
