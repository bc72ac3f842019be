package store

import (
	"bufio"
	"encoding/binary"
	"io"
	"net"
)

// Serve takes requests over plain TCP, which costs far less than the RPC servers of CometBFT and
// Fabric. A connection begins with the client's public key. The requests that it passes to arrive
// have not been checked yet.
func (s *Store) Serve(address string, arrive func(Request)) error {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	for {
		connection, err := listener.Accept()
		if err != nil {
			return err
		}
		go s.serveClient(connection, arrive)
	}
}

func (s *Store) serveClient(connection net.Conn, arrive func(Request)) {
	defer connection.Close()
	reader := bufio.NewReaderSize(connection, 8<<10)
	client, err := ReadFrame(reader)
	if err != nil {
		return
	}
	replies := make(chan []byte, 256)
	go sendReplies(connection, replies)
	s.lock.Lock()
	s.replies[string(client)] = replies
	s.lock.Unlock()

	for {
		put, err := ReadFrame(reader)
		if err != nil {
			return
		}
		arrive(put)
	}
}

func sendReplies(connection net.Conn, replies <-chan []byte) {
	for reply := range replies {
		if _, err := connection.Write(reply); err != nil {
			return
		}
	}
}

// ReadFrame reads a body that has its length before it.
func ReadFrame(reader io.Reader) ([]byte, error) {
	var length [4]byte
	if _, err := io.ReadFull(reader, length[:]); err != nil {
		return nil, err
	}
	body := make([]byte, binary.BigEndian.Uint32(length[:]))
	_, err := io.ReadFull(reader, body)
	return body, err
}
