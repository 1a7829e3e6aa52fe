/** The design system: React Aria's behaviour with the console's look. Views import from here. */
import "./controls.css";
import "./layout.css";
import "./overlays.css";

export * from "./Age";
export * from "./controls";
export * from "./layout";
export * from "./notices";
export * from "./overlays";
