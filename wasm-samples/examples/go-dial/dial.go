// Package dial opens outbound TCP connections from Go applications running in Coracle. Go targets WASI preview 1,
// which has no connect call.
//
// Use it with any library that accepts a dial function, such as an HTTP client or a database driver:
//
//	client := http.Client{Transport: &http.Transport{DialContext: dial.DialContext}}
//
// On other platforms, it falls back to net.Dialer.
package dial

import (
	"context"
	"net"
)

// DialContext connects to a TCP address such as "db.shop.svc:5432", using the pod's DNS configuration.
// It returns an error if ctx is done before the connection is established.
func DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	return dialContext(ctx, network, address)
}
