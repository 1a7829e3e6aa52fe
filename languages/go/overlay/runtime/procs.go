// Ignores the GOMAXPROCS variable, which charts often set. With more than one, Go exits when it cannot start a thread.

package runtime

func procresize(int32) *p { return procresizeOriginal(1) }
