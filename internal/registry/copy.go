package registry

import "slices"

// IsCopy reports whether two instances are different copies of a program: each has a port that the
// other lacks. An instance that has only gained or lost ports is the same one.
func IsCopy(x, y *Instance) bool { return hasOtherPort(x, y) && hasOtherPort(y, x) }

func hasOtherPort(x, y *Instance) bool {
	return slices.ContainsFunc(x.Endpoints, func(e Endpoint) bool {
		return !slices.ContainsFunc(y.Endpoints, func(other Endpoint) bool { return other.Port == e.Port })
	})
}
