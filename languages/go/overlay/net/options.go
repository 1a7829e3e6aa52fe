// Socket options. The runtime manages buffers and delays itself, so tuning succeeds without effect: many libraries
// give up a connection if it fails.

package net

import (
	"syscall"
	"time"
)

func setReadBuffer(*netFD, int) error                  { return nil }
func setWriteBuffer(*netFD, int) error                 { return nil }
func setNoDelay(*netFD, bool) error                    { return nil }
func setKeepAlive(*netFD, bool) error                  { return nil }
func setKeepAliveIdle(*netFD, time.Duration) error     { return nil }
func setKeepAliveInterval(*netFD, time.Duration) error { return nil }
func setKeepAliveCount(*netFD, int) error              { return nil }

// setLinger would change what the peer observes, so it is not accepted silently.
func setLinger(*netFD, int) error { return syscall.ENOPROTOOPT }
