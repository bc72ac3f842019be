package main

import (
	"net"
	"os"
	"syscall"
	"time"
	"unsafe"
)

const (
	chunkBytes = 64 << 10
	// In one direction of a connection. Beyond that, TCP slows the sender down.
	maxChunksInFlight = 1024
)

type chunk struct {
	bytes []byte
	due   time.Time
}

// Copies one direction of a connection until it is closed.
func forward(from, to *net.TCPConn, delay time.Duration) {
	chunks := make(chan chunk, maxChunksInFlight)
	go receive(from, chunks, delay)
	clock := newTimer()
	defer clock.file.Close()
	for next := range chunks {
		clock.sleepUntil(next.due)
		if _, err := to.Write(next.bytes); err != nil {
			// That stops the receiver, and so this loop.
			from.Close()
		}
	}
	to.CloseWrite()
}

func receive(from *net.TCPConn, chunks chan<- chunk, delay time.Duration) {
	defer close(chunks)
	buffer := make([]byte, chunkBytes)
	for {
		count, err := from.Read(buffer)
		if err != nil {
			return
		}
		chunks <- chunk{append([]byte(nil), buffer[:count]...), time.Now().Add(delay)}
	}
}

// A timerfd. Go's own timers fire up to a millisecond late, which would penalise the protocol with
// more message delays.
type timer struct {
	descriptor uintptr
	file       *os.File
}

func newTimer() timer {
	const monotonicClock = 1
	descriptor, _, errno := syscall.RawSyscall(syscall.SYS_TIMERFD_CREATE, monotonicClock, syscall.O_NONBLOCK, 0)
	if errno != 0 {
		check(errno)
	}
	return timer{descriptor, os.NewFile(descriptor, "timer")}
}

func (t timer) sleepUntil(due time.Time) {
	remaining := time.Until(due)
	if remaining <= 0 {
		return
	}
	setting := struct{ interval, value syscall.Timespec }{value: syscall.NsecToTimespec(remaining.Nanoseconds())}
	_, _, errno := syscall.RawSyscall6(syscall.SYS_TIMERFD_SETTIME, t.descriptor, 0, uintptr(unsafe.Pointer(&setting)), 0, 0, 0)
	if errno != 0 {
		check(errno)
	}
	var expirations [8]byte
	_, err := t.file.Read(expirations[:])
	check(err)
}
