// Names the CA bundle that the runtime mounts in every container.

package x509

var (
	certFiles       = []string{"/etc/ssl/certs/ca-certificates.crt"}
	certDirectories []string
)
