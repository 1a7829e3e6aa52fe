// Delivers a container's stop request as SIGTERM, which is the only signal. The API is that of os/signal.
//
// No function here may be named "loop": the runtime disables a function with that name.

package signal

import (
	"context"
	"io"
	"os"
	"slices"
	"sync"
	"syscall"
	"unsafe"
)

//go:wasmimport coracle_process handle_termination
//go:noescape
func handleTermination(opened unsafe.Pointer) syscall.Errno

var (
	mutex sync.Mutex
	// The channels that want SIGTERM.
	channels = map[chan<- os.Signal]bool{}
	ignored  = map[os.Signal]bool{}
	// While this is open, a stop request does not end the process.
	request *os.File
	// A container is asked to stop only once.
	isDelivered bool
)

func Notify(c chan<- os.Signal, signals ...os.Signal) {
	if c == nil {
		panic("signal.Notify: the channel is nil")
	}
	update(func() {
		setIgnored(signals, false)
		if includesSIGTERM(signals) {
			channels[c] = true
		}
	})
}

func NotifyContext(parent context.Context, signals ...os.Signal) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	received := make(chan os.Signal, 1)
	Notify(received, signals...)
	go func() {
		select {
		case signal := <-received:
			cancel(cause{signal})
		case <-ctx.Done():
		}
	}()
	return ctx, func() {
		cancel(nil)
		Stop(received)
	}
}

func Stop(c chan<- os.Signal) {
	update(func() { delete(channels, c) })
}

func Ignore(signals ...os.Signal) { unsubscribe(signals, true) }

func Reset(signals ...os.Signal) { unsubscribe(signals, false) }

func Ignored(signal os.Signal) bool {
	mutex.Lock()
	defer mutex.Unlock()
	return ignored[signal]
}

// cause is why the context of NotifyContext was canceled.
type cause struct{ signal os.Signal }

func (c cause) Error() string        { return c.signal.String() + " signal received" }
func (c cause) Is(target error) bool { return target == context.Canceled }

func unsubscribe(signals []os.Signal, isIgnored bool) {
	update(func() {
		setIgnored(signals, isIgnored)
		if includesSIGTERM(signals) {
			clear(channels)
		}
	})
}

// An empty list stands for all signals.
func includesSIGTERM(signals []os.Signal) bool {
	return len(signals) == 0 || slices.Contains(signals, os.Signal(syscall.SIGTERM))
}

func setIgnored(signals []os.Signal, isIgnored bool) {
	for number := syscall.SIGHUP; len(signals) == 0 && number <= syscall.SIGSYS; number++ {
		ignored[number] = isIgnored
	}
	for _, signal := range signals {
		ignored[signal] = isIgnored
	}
}

// update applies a change, and then tells the runtime whether the program handles stop requests.
func update(change func()) {
	mutex.Lock()
	defer mutex.Unlock()
	change()
	isHandled := len(channels) > 0 || ignored[syscall.SIGTERM]
	var opened int32
	switch {
	case isDelivered:
	case isHandled && request == nil && handleTermination(unsafe.Pointer(&opened)) == 0:
		request = os.NewFile(uintptr(opened), "SIGTERM")
		go deliver(request)
	case !isHandled && request != nil:
		request.Close()
		request = nil
	}
}

func deliver(request *os.File) {
	if _, err := request.Read(make([]byte, 1)); err != io.EOF {
		return
	}
	mutex.Lock()
	defer mutex.Unlock()
	isDelivered = true
	for c := range channels {
		select {
		case c <- syscall.SIGTERM:
		default:
		}
	}
}
