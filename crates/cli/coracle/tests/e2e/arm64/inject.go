//go:build linux && arm64

// Usage: inject PID NUMBER [ARGUMENT...]
//
// Makes a running process execute a system call in place of its next one, and prints the result, which is a negated
// error number on failure. The kernel applies the seccomp filter after a tracer has changed the call.
package main

import (
	"fmt"
	"log"
	"os"
	"runtime"
	"strconv"
	"syscall"
	"unsafe"
)

const (
	setRegisterSet  = 0x4205 // PTRACE_SETREGSET
	systemCallSet   = 0x404  // NT_ARM_SYSTEM_CALL
	systemCallStop  = syscall.SIGTRAP | 0x80
	instructionSize = 4
)

func main() {
	// Only the thread that has attached may trace.
	runtime.LockOSThread()
	var numbers []int
	for _, argument := range os.Args[1:] {
		number, err := strconv.Atoi(argument)
		check(err)
		numbers = append(numbers, number)
	}
	pid := numbers[0]

	check(syscall.PtraceAttach(pid))
	wait(pid)
	check(syscall.PtraceSetOptions(pid, syscall.PTRACE_O_TRACESYSGOOD))
	original := runToSystemCallStop(pid)

	changed := original
	for index, argument := range numbers[2:] {
		changed.Regs[index] = uint64(argument)
	}
	check(syscall.PtraceSetRegs(pid, &changed))
	setSystemCall(pid, int32(numbers[1]))
	fmt.Println(int64(runToSystemCallStop(pid).Regs[0]))

	// Repeat the call that was replaced.
	original.Pc -= instructionSize
	check(syscall.PtraceSetRegs(pid, &original))
	check(syscall.PtraceDetach(pid))
}

// runToSystemCallStop resumes the process until it enters or leaves a system call, and returns its registers.
func runToSystemCallStop(pid int) (registers syscall.PtraceRegs) {
	for signal := syscall.Signal(0); signal != systemCallStop; signal = wait(pid) {
		check(syscall.PtraceSyscall(pid, int(signal)))
	}
	check(syscall.PtraceGetRegs(pid, &registers))
	return registers
}

func setSystemCall(pid int, number int32) {
	vector := syscall.Iovec{Base: (*byte)(unsafe.Pointer(&number)), Len: 4}
	_, _, errno := syscall.Syscall6(
		syscall.SYS_PTRACE, setRegisterSet, uintptr(pid), systemCallSet, uintptr(unsafe.Pointer(&vector)), 0, 0)
	if errno != 0 {
		log.Fatal(errno)
	}
}

func wait(pid int) syscall.Signal {
	var status syscall.WaitStatus
	_, err := syscall.Wait4(pid, &status, syscall.WALL, nil)
	check(err)
	if !status.Stopped() {
		log.Fatalf("the process has exited with status %#x", status)
	}
	return status.StopSignal()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
