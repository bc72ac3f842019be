package main

import (
	"bufio"
	"encoding/binary"
	"io"
	"net"
)

// Takes requests over plain TCP, which costs far less than CometBFT's RPC server. A connection
// begins with the client's public key. Each frame has its length before it.
func (s *store) serve(address string, submit func(request)) error {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	for {
		connection, err := listener.Accept()
		if err != nil {
			return err
		}
		go s.serveClient(connection, submit)
	}
}

func (s *store) serveClient(connection net.Conn, submit func(request)) {
	defer connection.Close()
	reader := bufio.NewReaderSize(connection, 8<<10)
	client, err := readFrame(reader)
	if err != nil {
		return
	}
	replies := make(chan []byte, 256)
	go sendReplies(connection, replies)
	s.lock.Lock()
	s.replies[string(client)] = replies
	s.lock.Unlock()

	for {
		put, err := readFrame(reader)
		if err != nil {
			return
		}
		// The mempool would check one signature at a time. Here, all clients' are checked in parallel.
		if s.admits(put) {
			submit(put)
		}
	}
}

func sendReplies(connection net.Conn, replies <-chan []byte) {
	for reply := range replies {
		if _, err := connection.Write(reply); err != nil {
			return
		}
	}
}

func readFrame(reader io.Reader) ([]byte, error) {
	var length [4]byte
	if _, err := io.ReadFull(reader, length[:]); err != nil {
		return nil, err
	}
	body := make([]byte, binary.BigEndian.Uint32(length[:]))
	_, err := io.ReadFull(reader, body)
	return body, err
}
