// Added to the Go template, so that one module serves all checks. It uses only the standard library.
package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/signal"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"time"
)

func init() {
	if len(os.Args) == 2 {
		map[string]func(){"network": network, "handled": handled, "unhandled": unhandled}[os.Args[1]]()
		os.Exit(0)
	}
}

func must[T any](value T, err error) T {
	expect(err == nil, err)
	return value
}

func expect(holds bool, actual ...any) {
	if !holds {
		panic(fmt.Sprint(actual...))
	}
}

func network() {
	expect(must(os.Hostname()) == "network")
	cluster()
	tcp()
	fairness()
	udp()
	controller()
	signatures()
	fileLocks()
	fmt.Println("passed")
}

func cluster() {
	body := must(io.ReadAll(must(http.Get("http://hello/")).Body))
	expect(string(body) == "Hello from Go\n", body)
	// The node's CA bundle contains the cluster CA.
	expect(len(must(http.Get("https://kubernetes.default.svc/livez")).TLS.VerifiedChains) > 0)
	_, records, err := net.LookupSRV("https", "tcp", "kubernetes.default.svc.cluster.local.")
	expect(err == nil && records[0].Port == 443, err)
	_, err = net.LookupHost("missing.default.svc.cluster.local.")
	lookup, isDNS := errors.AsType[*net.DNSError](err)
	expect(isDNS && lookup.IsNotFound, err)
}

func tcp() {
	listener := must(net.Listen("tcp", ":0"))
	address := fmt.Sprint("localhost:", listener.Addr().(*net.TCPAddr).Port)
	_, err := net.Listen("tcp", listener.Addr().String())
	expect(errors.Is(err, syscall.EADDRINUSE), err)
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				io.Copy(conn, conn)
				fmt.Fprint(conn, conn.RemoteAddr())
			}()
		}
	}()

	var clients sync.WaitGroup
	for index := range 40 {
		clients.Go(func() {
			conn := must(net.Dial("tcp", address)).(*net.TCPConn)
			defer conn.Close()
			sent := bytes.Repeat([]byte{byte(index)}, index*index<<10)
			go func() {
				must(conn.Write(sent))
				conn.CloseWrite()
			}()
			expect(string(must(io.ReadAll(conn))) == string(sent)+conn.LocalAddr().String(), "wrong echo")
		})
	}
	clients.Wait()

	conn := must((&net.Dialer{LocalAddr: &net.TCPAddr{Port: 7000}}).Dial("tcp4", address))
	expect(conn.LocalAddr().String() == "127.0.0.1:7000", conn.LocalAddr())
	conn.SetReadDeadline(time.Now().Add(time.Millisecond))
	_, err = conn.Read(make([]byte, 1))
	expect(errors.Is(err, os.ErrDeadlineExceeded), err)

	denied := errors.New("denied")
	_, err = (&net.Dialer{Control: func(string, string, syscall.RawConn) error { return denied }}).Dial("tcp", address)
	expect(errors.Is(err, denied), err)
	ctx, cancel := context.WithCancel(context.Background())
	cancelLate := func(string, string, syscall.RawConn) error { cancel(); return nil }
	_, err = (&net.Dialer{Control: cancelLate}).DialContext(ctx, "tcp4", address)
	expect(errors.Is(err, context.Canceled), err)

	listener.Close()
	_, err = net.Dial("tcp", address)
	expect(errors.Is(err, syscall.ECONNREFUSED), err)
}

// fairness checks that a connection that always has input does not starve another one.
func fairness() {
	listener := must(net.Listen("tcp", "localhost:0"))
	connect := func() (net.Conn, net.Conn) {
		return must(net.Dial("tcp", listener.Addr().String())), must(listener.Accept())
	}
	busyClient, busyServer := connect()
	client, server := connect()
	received := make(chan int, 1)
	go func() { received <- must(server.Read(make([]byte, 8))) }()
	runtime.Gosched()
	must(client.Write([]byte("x")))
	for round := 0; len(received) == 0; round++ {
		expect(round < 100, "starved")
		must(busyClient.Write([]byte("x")))
		// Compute until the input has arrived.
		for start := time.Now(); time.Since(start) < 50*time.Millisecond; {
		}
		must(busyServer.Read(make([]byte, 8)))
	}
}

func udp() {
	server := must(net.ListenPacket("udp", ":5300"))
	client := must(net.Dial("udp", "0.0.0.0:5300"))
	must(client.Write([]byte("truncated")))
	buffer := make([]byte, 5)
	n, from, err := server.ReadFrom(buffer)
	expect(err == nil && string(buffer[:n]) == "trunc" && from.String() == client.LocalAddr().String(), from, err)
	// A connected socket ignores other senders.
	must(must(net.ListenPacket("udp", ":0")).WriteTo([]byte("other"), from))
	must(server.WriteTo([]byte("reply"), from))
	expect(string(buffer[:must(client.Read(buffer))]) == "reply", buffer)
	_, err = client.Write([]byte(strings.Repeat("x", 1<<16)))
	expect(errors.Is(err, syscall.EMSGSIZE), err)
}

// handled serves on the preopened listener, and responds to a request only after SIGTERM.
func handled() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	server := http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Println("waiting")
		<-ctx.Done()
		fmt.Fprint(w, context.Cause(ctx))
	})}
	go server.Serve(must(net.FileListener(os.NewFile(3, "port"))))
	time.AfterFunc(time.Millisecond, func() { fmt.Println("started") })
	<-ctx.Done()
	stop()
	server.Shutdown(context.Background())
}

// unhandled removes its handler, which restores the default action.
func unhandled() {
	_, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	stop()
	fmt.Println("started")
	time.Sleep(time.Hour)
}
