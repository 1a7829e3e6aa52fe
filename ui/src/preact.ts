/** Has Preact do as React does, where the views and React Aria depend on it. */
import { options } from "preact";
// It sets the hook that is wrapped below.
import "preact/compat";

// Effects run before the next event, as React has it for input; Preact would wait for a frame.
options.requestAnimationFrame = (runEffects) => queueMicrotask(runEffects);

// React Aria copies events of keys by spreading them, which takes only an object's own properties.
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
