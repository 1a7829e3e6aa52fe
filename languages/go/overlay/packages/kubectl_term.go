// No file is a terminal, so there are no resize events.

package term

func monitorResizeEvents(uintptr, chan<- TerminalSize, chan struct{}) {}
