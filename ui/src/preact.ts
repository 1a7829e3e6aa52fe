/** Patches Preact to match React behavior that the views and React Aria rely on. */
import { options } from "preact";
// This import installs the event hook that is wrapped below.
import "preact/compat";

// Run effects before the next event, as React does for input. By default, Preact waits for a frame.
options.requestAnimationFrame = (runEffects) => queueMicrotask(runEffects);

// React Aria copies keyboard events with spread syntax, which includes only own properties.
const adapt = options.event;
options.event = (event) => {
  if (event instanceof KeyboardEvent) {
    for (const { prototype } of [Event, KeyboardEvent]) {
      for (const [name, property] of Object.entries(Object.getOwnPropertyDescriptors(prototype))) {
        if (property.get) Object.defineProperty(event, name, property);
      }
    }
  }
  return adapt ? adapt(event) : event;
};
