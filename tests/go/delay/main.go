// A TCP proxy that delays both directions of each connection, to simulate distances
// between hosts. `cargo xtask compare` runs it. Linux only.
//
//	delay '[{"listen": "127.0.0.1:7100", "target": "127.0.0.1:7120", "delay_us": 10000}]'
//	delay -probe 10ms
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"net/netip"
	"runtime"
	"sort"
	"time"
)

type route struct {
	Listen netip.AddrPort `json:"listen"`
	Target netip.AddrPort `json:"target"`
	// One way.
	Delay int64 `json:"delay_us"`
	// Replaces Delay for the connections that these processes open.
	DelayByPid map[int]int64 `json:"delay_us_by_pid"`
}

func main() {
	probed := flag.Duration("probe", 0, "print the median round trip with this one-way delay, in milliseconds")
	flag.Parse()
	// One thread is enough, and takes the least CPU time from the servers.
	runtime.GOMAXPROCS(1)
	if *probed > 0 {
		fmt.Println(probe(*probed).Seconds() * 1000)
		return
	}
	var routes []route
	check(json.Unmarshal([]byte(flag.Arg(0)), &routes))
	for _, one := range routes {
		go one.serve(listen(one.Listen))
	}
	select {}
}

func listen(address netip.AddrPort) *net.TCPListener {
	listener, err := net.ListenTCP("tcp4", net.TCPAddrFromAddrPort(address))
	check(err)
	return listener
}

func addrPort(address net.Addr) netip.AddrPort {
	return address.(*net.TCPAddr).AddrPort()
}

func (r route) serve(listener *net.TCPListener) {
	for {
		source, err := listener.AcceptTCP()
		check(err)
		go func() {
			if err := r.relay(source); err != nil {
				log.Print(err)
			}
		}()
	}
}

func (r route) relay(source *net.TCPConn) error {
	defer source.Close()
	target, err := net.DialTCP("tcp4", nil, net.TCPAddrFromAddrPort(r.Target))
	if err != nil {
		return err
	}
	defer target.Close()
	delay, err := r.delayFor(source)
	if err != nil {
		return err
	}
	done := make(chan struct{})
	go func() {
		forward(target, source, delay)
		close(done)
	}()
	forward(source, target, delay)
	<-done
	return nil
}

// Measures a real route to an echo server.
func probe(delay time.Duration) time.Duration {
	anyPort := netip.MustParseAddrPort("127.0.0.1:0")
	echo, proxy := listen(anyPort), listen(anyPort)
	go route{Target: addrPort(echo.Addr()), Delay: delay.Microseconds()}.serve(proxy)
	go func() {
		connection, err := echo.Accept()
		check(err)
		io.Copy(connection, connection)
	}()
	connection, err := net.Dial("tcp4", proxy.Addr().String())
	check(err)
	message, times := make([]byte, 100), make([]time.Duration, 21)
	for i := range times {
		start := time.Now()
		_, err = connection.Write(message)
		check(err)
		_, err = io.ReadFull(connection, message)
		check(err)
		times[i] = time.Since(start)
	}
	sort.Slice(times, func(a, b int) bool { return times[a] < times[b] })
	return times[len(times)/2]
}

func check(err error) {
	if err != nil {
		log.Fatal("delay: ", err)
	}
}
