// Reports the pod's host name instead of a constant. Leader election uses it as an identity.

package os

func hostname() (string, error) {
	if name := Getenv("HOSTNAME"); name != "" {
		return name, nil
	}
	return "localhost", nil
}
