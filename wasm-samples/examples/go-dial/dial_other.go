//go:build !wasip1

package dial

import (
	"context"
	"net"
)

func dialContext(ctx context.Context, network, address string) (net.Conn, error) {
	var dialer net.Dialer
	return dialer.DialContext(ctx, network, address)
}
