// A pod cannot read routes.

package sockaddr

import "syscall"

func NewRouteInfo() (routeInfo, error)                     { return routeInfo{}, syscall.ENOSYS }
func (routeInfo) GetDefaultInterfaceName() (string, error) { return "", syscall.ENOSYS }
