package partialtest

import (
	"fmt"
	"math/rand/v2"
)

// Pick returns a random element of choices.
func Pick[T any](rnd *rand.Rand, choices ...T) T { return choices[rnd.IntN(len(choices))] }

// RandomWrite returns a step for golden.Write that changes the registry of the local data centre,
// us, or the replica of eu. It uses these names:
//
//	services   web, api, db, web.shop, pay.shop
//	instances  a, b, c
//	nodes      h0, h1, h2
//	addresses  10.0.0.0 to 10.0.0.3, 192.0.2.1
//	ports      http/tcp, dns/udp
//	tags       blue, green
//	aliases    pay, x.pay, eu
func RandomWrite(rnd *rand.Rand) string {
	dc := Pick(rnd, "", "", "eu:")
	service := dc + Pick(rnd, "web", "web", "api", "db", "web.shop", "pay.shop")
	instance := service + "/" + Pick(rnd, "a", "b", "c")
	node := fmt.Sprint("h", rnd.IntN(3))
	addr := Pick(rnd, "10.0.0.0", "10.0.0.1", "10.0.0.2", "10.0.0.3", "192.0.2.1", "api.svc.muster.internal", "h0.node.muster.internal")
	switch rnd.IntN(16) {
	case 0, 1, 2, 3, 4:
		return fmt.Sprintf("inst %s %s:%s node=%s %s", instance, addr, Pick(rnd, "80/http", "80/http", "53/dns/udp", "81"), node,
			Pick(rnd, "", "tags=blue", "tags=blue,green zone=z1"))
	case 5:
		return fmt.Sprintf("inst %s node=%s", instance, node)
	case 6, 7, 8:
		return "inst " + instance + " -"
	case 9, 10:
		return "health " + instance + " " + Pick(rnd, "CRITICAL down", "CRITICAL down", "WARNING slow", "-")
	case 11:
		return "ovr " + instance + " " + Pick(rnd, `{"admin":"drain"}`, "-")
	case 12, 13:
		return "svc " + service + " " + Pick(rnd, "-", `{"failover_dcs":["eu"]}`, `{"failover_dcs":["eu"],"aliases":["pay"]}`, `{"aliases":["x.pay","eu"]}`,
			`{"aliases":["pay"],"dns_ttl":7}`, `{"external_name":"pay.muster.internal"}`, `{"protect_threshold":0.6}`)
	default:
		return "key " + dc + "node/" + node + " " + Pick(rnd, "-", `{"v":1,"addr":"`+addr+`"}`, `{"v":1,"addr":"`+addr+`","lost":true}`)
	}
}
