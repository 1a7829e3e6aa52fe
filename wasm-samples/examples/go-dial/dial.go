// Package dial connects programs that run in Coracle to servers. WASI 0.1, which Go compiles for, has no call for that.
//
// Whatever takes a function to dial with can use it, as HTTP clients and drivers of databases do:
//
//	client := http.Client{Transport: &http.Transport{DialContext: dial.DialContext}}
//
// Elsewhere it is what net.Dialer does.
package dial

import (
	"context"
	"net"
)

// DialContext connects to an address, such as "db.shop.svc:5432", over TCP. Its name is looked up as the pod's resolver
// does. It gives up when ctx ends.
func DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	return dialContext(ctx, network, address)
}
