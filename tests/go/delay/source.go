package main

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// A read of /proc/net/tcp can miss a socket while others are opened or closed.
const lookUpAttempts = 3

// On loopback, all connections come from the same address, so only the kernel knows which process
// opened one.
func (r route) delayFor(source *net.TCPConn) (time.Duration, error) {
	delay := r.Delay
	if len(r.DelayByPid) > 0 {
		inode, err := peerInode(source)
		if err != nil {
			return 0, err
		}
		for pid, own := range r.DelayByPid {
			if ownsSocket(pid, inode) {
				delay = own
			}
		}
	}
	return time.Duration(delay) * time.Microsecond, nil
}

// The inode of the socket at the other end.
func peerInode(connection *net.TCPConn) (string, error) {
	local := fmt.Sprintf(":%04X", addrPort(connection.RemoteAddr()).Port())
	remote := fmt.Sprintf(":%04X", addrPort(connection.LocalAddr()).Port())
	for attempt := 0; attempt < lookUpAttempts; attempt++ {
		table, err := os.ReadFile("/proc/net/tcp")
		if err != nil {
			return "", err
		}
		for _, line := range strings.Split(string(table), "\n") {
			fields := strings.Fields(line)
			if len(fields) > 9 && strings.HasSuffix(fields[1], local) && strings.HasSuffix(fields[2], remote) {
				return fields[9], nil
			}
		}
	}
	return "", fmt.Errorf("cannot find the process that connected from %v", connection.RemoteAddr())
}

func ownsSocket(pid int, inode string) bool {
	descriptors, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
	for _, descriptor := range descriptors {
		if target, _ := os.Readlink(descriptor); target == "socket:["+inode+"]" {
			return true
		}
	}
	return false
}
