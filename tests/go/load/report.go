package main

import (
	"slices"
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
	Max        int64   `json:"max_us"`
	Errors     int     `json:"errors"`
	// The longest time in which no client got a response.
	LongestPause int64 `json:"longest_pause_us"`
	// Of each process in -pids.
	ServerCPU []float64 `json:"server_cpu_us_per_operation"`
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
	slices.Sort(latencies)
	var cpu []float64
	allCPU := 0.0
	for process := range after.cpu {
		used := float64((after.cpu[process] - before.cpu[process]).Microseconds()) / count
		cpu = append(cpu, used)
		allCPU += used
	}
	return report{
		Throughput:   count / (window.end - window.start).Seconds(),
		P50:          latencies[len(latencies)/2].Microseconds(),
		P99:          latencies[len(latencies)*99/100].Microseconds(),
		Max:          latencies[len(latencies)-1].Microseconds(),
		Errors:       errors,
		LongestPause: longestPause(histories, window).Microseconds(),
		ServerCPU:    cpu[1:],
		CPU:          allCPU,
		Written:      float64(after.written-before.written) / count,
	}
}

func longestPause(histories []history, window interval) (longest time.Duration) {
	responses := []time.Duration{window.start, window.end}
	for _, seen := range histories {
		for _, one := range seen.operations {
			if window.start < one.end && one.end < window.end {
				responses = append(responses, one.end)
			}
		}
	}
	slices.Sort(responses)
	for i := 1; i < len(responses); i++ {
		longest = max(longest, responses[i]-responses[i-1])
	}
	return longest
}
