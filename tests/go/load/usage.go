package main

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unsafe"
)

type usage struct {
	// Of each process, in user and kernel mode.
	cpu []time.Duration
	// Bytes sent to the disk.
	written int64
}

// This process, and then the servers'.
func measuredProcesses() []int {
	processes := []int{os.Getpid()}
	for _, text := range strings.Fields(strings.ReplaceAll(*pids, ",", " ")) {
		pid, err := strconv.Atoi(text)
		if err != nil {
			fail("invalid value for -pids: %v", err)
		}
		processes = append(processes, pid)
	}
	return processes
}

// What these processes have used since they started.
func readUsage(processes []int) (sum usage) {
	for _, pid := range processes {
		sum.cpu = append(sum.cpu, cpuTime(pid))
		sum.written += writtenBytes(pid)
	}
	return sum
}

// Reads the clock of clock_getcpuclockid(3). /proc counts in steps of 10 ms, which is too coarse
// for a few operations per second.
func cpuTime(pid int) time.Duration {
	const schedulerClock = 2
	var used syscall.Timespec
	clock := uintptr(^pid<<3 | schedulerClock)
	if _, _, errno := syscall.RawSyscall(syscall.SYS_CLOCK_GETTIME, clock, uintptr(unsafe.Pointer(&used)), 0); errno != 0 {
		fail("cannot read the CPU time of process %d: %v", pid, errno)
	}
	return time.Duration(used.Nano())
}

func writtenBytes(pid int) (count int64) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid))
	if err == nil {
		_, rest, _ := strings.Cut(string(text), "\nwrite_bytes:")
		_, err = fmt.Sscan(rest, &count)
	}
	if err != nil {
		fail("cannot read the disk usage of process %d: %v", pid, err)
	}
	return count
}
