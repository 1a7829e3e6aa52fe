/** Design system exports. Each module is bundled only with the views that use it. */

export * from "./Age";
export * from "./afterPaint";
export * from "./controls";
export * from "./count";
export * from "./Dialog";
export * from "./fields";
export * from "./layout";
export * from "./lazyComponent";
export * from "./notices";
export * from "./saveFile";
export * from "./toast";
export * from "./useThrottled";
