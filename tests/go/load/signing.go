package main

import (
	"bufio"
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"net"
	"slices"
	"strings"
	"time"
)

// A client of ../peers/store. Like Quorate's own client, it signs each request, and believes the
// replies of two servers of four.
type signingClient struct {
	signer      ed25519.PrivateKey
	public      ed25519.PublicKey
	connections []net.Conn
	// The number of the latest request.
	number uint64
	// The numbers that the servers have executed, each once from each server.
	replies chan uint64
}

const neededReplies = 2

// Leaves out the servers that are down.
func connectSigning(int) (client, error) {
	public, signer, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, err
	}
	c := &signingClient{signer: signer, public: public, replies: make(chan uint64, 1024)}
	for _, address := range strings.Split(*server, ",") {
		if connection, err := net.DialTimeout("tcp", address, requestTimeout); err == nil {
			c.connections = append(c.connections, connection)
			go c.readReplies(connection)
		}
	}
	if len(c.connections) < neededReplies {
		return nil, errors.New("too few servers accept connections")
	}
	c.sendToAll(public)
	return c, nil
}

func (c *signingClient) readReplies(connection net.Conn) {
	reader := bufio.NewReader(connection)
	var number uint64
	for binary.Read(reader, binary.BigEndian, &number) == nil {
		c.replies <- number
	}
}

func (c *signingClient) run(key int, value []byte) error {
	// The same values as in `quorate bench`. CometBFT's database compresses them.
	value = bytes.Repeat([]byte("v"), len(value))
	c.number++
	body := slices.Concat(c.public, binary.BigEndian.AppendUint64(nil, c.number), []byte(keyName("bench/", key)), value)
	digest := sha256.Sum256(body)
	c.sendToAll(append(ed25519.Sign(c.signer, digest[:]), body...))

	timeout := time.After(requestTimeout)
	for missing := neededReplies; missing > 0; {
		select {
		case number := <-c.replies:
			if number == c.number {
				missing--
			}
		case <-timeout:
			return errors.New("too few servers have replied")
		}
	}
	return nil
}

func (c *signingClient) sendToAll(body []byte) {
	frame := append(binary.BigEndian.AppendUint32(nil, uint32(len(body))), body...)
	for _, connection := range c.connections {
		// One server may be dead. If more are, the request times out.
		_, _ = connection.Write(frame)
	}
}
