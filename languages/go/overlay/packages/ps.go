// A process cannot see other processes.

package ps

import "syscall"

func processes() ([]Process, error)    { return nil, syscall.ENOSYS }
func findProcess(int) (Process, error) { return nil, syscall.ENOSYS }
