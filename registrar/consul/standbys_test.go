package consul

import "testing"

func TestPassingListsAStandbyOnlyIfItOmitsThePrimary(t *testing.T) {
	const standbyAddr = `"Address":"10.0.0.2"`
	lookups := []string{"health/service/web?passing", failingOver, "health/service/web?passing&filter=Service.Port==80"}
	inBubble(t, func(r *rig) {
		r.link()
		r.write(`inst web/b 10.0.0.2:80 {"priority":20}`)
		r.do("GET health/service/web").is(200, localAddr, standbyAddr, "because it is a standby")
		for _, lookup := range lookups {
			r.do("GET "+lookup).is(200, localAddr, "!"+standbyAddr)
		}

		r.write("health web/a WARNING")
		for _, lookup := range lookups {
			r.do("GET "+lookup).is(200, standbyAddr, "!"+localAddr, "!"+remoteAddr)
		}
	})
}
