package main

import (
	"encoding/binary"
	"io"
)

// Joins the bodies to a series of frames, each of which has its length before it.
func frames(bodies ...[]byte) []byte {
	size := 0
	for _, body := range bodies {
		size += 4 + len(body)
	}
	series := make([]byte, 0, size)
	for _, body := range bodies {
		series = appendFrame(series, body)
	}
	return series
}

func appendFrame(series, body []byte) []byte {
	return append(binary.BigEndian.AppendUint32(series, uint32(len(body))), body...)
}

// Splits a series of frames without copying them.
func splitFrames(series []byte) (bodies [][]byte, err error) {
	for len(series) > 0 {
		if len(series) < 4 || len(series)-4 < int(binary.BigEndian.Uint32(series)) {
			return nil, io.ErrUnexpectedEOF
		}
		end := 4 + int(binary.BigEndian.Uint32(series))
		bodies = append(bodies, series[4:end])
		series = series[end:]
	}
	return bodies, nil
}
