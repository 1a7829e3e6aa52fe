// A pod has no systemd journal.

package journal

import "syscall"

func Enabled() bool                                  { return false }
func Send(string, Priority, map[string]string) error { return syscall.ENOSYS }
func StdoutIsJournalStream() (bool, error)           { return false, nil }
func StderrIsJournalStream() (bool, error)           { return false, nil }
