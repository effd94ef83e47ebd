package answer

import (
	"slices"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/dnsname"
)

// isPortOf returns a test for the endpoints of in that the SRV records of p list. They are one port,
// which may have several addresses.
func isPortOf(in *registry.Instance, p dnsname.Name) func(*registry.Endpoint) bool {
	if p.Kind != dnsname.Service {
		return func(e *registry.Endpoint) bool { return e.Name == p.Port && e.Protocol() == p.Proto }
	}
	chosen := in.DefaultEndpoint(p.Proto)
	return func(e *registry.Endpoint) bool {
		return e.Name == chosen.Name && e.Protocol() == chosen.Protocol() && e.Port == chosen.Port
	}
}

// weightStep is the number by which HAProxy divides an SRV record's weight. It rounds up, so the
// results range from 0 to weightStep.
const weightStep = 256

// scaleWeights sets the weights of SRV records so that HAProxy sees the proportions of the given
// weights: 100 and 5 become 25600 and 1280. Equal weights and multiples of weightStep stay as they
// are. If the ratios are too fine for HAProxy, the largest weight becomes the largest possible.
func scaleWeights(records []dns.RR, weights []uint32) {
	if !unequal(weights) {
		return
	}
	var divisor uint32
	for _, w := range weights {
		divisor = gcd(divisor, w)
	}
	if divisor%weightStep == 0 {
		return
	}

	largest := slices.Max(weights)
	if largest <= weightStep {
		divisor = 1
	}
	for k, w := range weights {
		scaled := w / divisor * weightStep
		if largest/divisor > weightStep {
			scaled = w * weightStep * weightStep / largest // w has 16 bits
		}
		records[k].(*dns.SRV).Weight = clamp16(scaled)
	}
}

func gcd(a, b uint32) uint32 {
	for b != 0 {
		a, b = b, a%b
	}
	return a
}
