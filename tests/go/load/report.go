package main

import (
	"sort"
	"time"
)

var processStart = time.Now()

func now() time.Duration {
	return time.Since(processStart)
}

type interval struct{ start, end time.Duration }

// What one client saw, including the warm-up.
type history struct {
	operations []interval
	errors     int
}

type report struct {
	Throughput float64 `json:"throughput"`
	P50        int64   `json:"p50_us"`
	P99        int64   `json:"p99_us"`
	Errors     int     `json:"errors"`
	// Of all servers and the clients together.
	CPU     float64 `json:"cpu_us_per_operation"`
	Written float64 `json:"written_bytes_per_operation"`
}

// An operation that crosses an end of the window counts with its share inside. Otherwise slow
// operations, and clients that get their responses together, would make the throughput jump.
func summarise(histories []history, window interval, before, after usage) report {
	var latencies []time.Duration
	count, errors := 0.0, 0
	for _, seen := range histories {
		errors += seen.errors
		for _, one := range seen.operations {
			if inside := min(one.end, window.end) - max(one.start, window.start); inside > 0 {
				count += float64(inside) / float64(one.end-one.start)
				latencies = append(latencies, one.end-one.start)
			}
		}
	}
	if len(latencies) == 0 {
		fail("no operation succeeded; %d failed", errors)
	}
	sort.Slice(latencies, func(a, b int) bool { return latencies[a] < latencies[b] })
	return report{
		Throughput: count / (window.end - window.start).Seconds(),
		P50:        latencies[len(latencies)/2].Microseconds(),
		P99:        latencies[len(latencies)*99/100].Microseconds(),
		Errors:     errors,
		CPU:        float64((after.cpu - before.cpu).Microseconds()) / count,
		Written:    float64(after.written-before.written) / count,
	}
}
