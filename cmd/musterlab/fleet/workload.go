package fleet

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	// Instances are numbered in blocks. Consecutive instances of a block belong to different
	// services, so a service is spread over many hosts and keeps its size as the fleet grows.
	serviceSize   = 20
	blockServices = 50
	blockSize     = serviceSize * blockServices
	// baselineHosts is the number of hosts that have 1,000 instances together.
	baselineHosts = 58
	usedServices  = 20
	largeSize     = 5000

	firstPort = 1000
	// maxVersions is the number of ports that an instance can use.
	maxVersions = 3000
)

// A service is the number of an ordinary service, or one of the two special services.
type service int

const (
	commonService service = -1 // every host follows it
	largeService  service = -2 // it has largeSize instances
)

func (s service) String() string {
	switch s {
	case commonService:
		return "common"
	case largeService:
		return "large"
	}
	return "svc-" + strconv.Itoa(int(s))
}

func parseService(name string) (service, bool) {
	for _, s := range []service{commonService, largeService} {
		if name == s.String() {
			return s, true
		}
	}
	n, err := strconv.Atoi(strings.TrimPrefix(name, "svc-"))
	return service(n), err == nil
}

// An instance is identified by its service and its position in that service.
type instance struct {
	Service service
	Slot    int
}

func nthInstance(n int) instance {
	return instance{service(n/blockSize*blockServices + n%blockServices), n % blockSize / blockServices}
}

// firstInstance returns the number of a host's first instance. Hosts have 17.2 on average.
func firstInstance(host int) int { return host * 172 / 10 }

// instancesOf returns the instances of the hosts in [from, to).
func instancesOf(from, to int) (list []instance) {
	for n := firstInstance(from); n < firstInstance(to); n++ {
		list = append(list, nthInstance(n))
	}
	return list
}

// slots returns the instances of a special service.
func slots(s service, n int) (list []instance) {
	for slot := range n {
		list = append(list, instance{s, slot})
	}
	return list
}

// host returns the host that runs the instance, or -1 if its service is special.
func (i instance) host() int {
	if i.Service < 0 {
		return -1
	}
	n := int(i.Service)/blockServices*blockSize + i.Slot*blockServices + int(i.Service)%blockServices
	return (n*10 + 9) / 172
}

func (i instance) id() string { return i.Service.String() + "-" + strconv.Itoa(i.Slot) }

// port returns the instance's port after the given number of changes.
func (i instance) port(version int) int { return firstPort + i.Slot%serviceSize*maxVersions + version }

// splitPort is the inverse of instance.port for a service of at most serviceSize instances.
func splitPort(port int) (slot, version int) {
	return (port - firstPort) / maxVersions, (port - firstPort) % maxVersions
}

func hostName(host int) string { return "host-" + strconv.Itoa(host) }

// hostAddr returns the address that a host registers. Nothing connects to it.
func hostAddr(host int) string { return fmt.Sprintf("10.1.%d.%d", host/250, 1+host%250) }

// servicesUsedBy returns the services that a host uses if it joins a fleet of the given size. The
// popularity of the service with rank r is proportional to 1/(r+10).
func servicesUsedBy(host, size int) []service {
	const offset = 10
	n := firstInstance(max(size, baselineHosts))
	existing := float64(n/blockSize*blockServices + min(n%blockSize, blockServices))
	random := rand.New(rand.NewPCG(1, uint64(host)))
	used := []service{commonService}
	for len(used) < usedServices {
		if s := service(offset*math.Pow(1+existing/offset, random.Float64()) - offset); !slices.Contains(used, s) {
			used = append(used, s)
		}
	}
	return used
}

// A change gives an instance the port of a new version.
type change struct {
	Instance instance
	Version  int
	At       time.Duration // since the start of the plan
}

// A digest summarizes the ports of a service's instances, in any order.
type digest uint64

func (d *digest) add(port int) {
	x := uint64(port) * 0x9e3779b97f4a7c15
	*d += digest((x ^ x>>29) * 0xbf58476d1ce4e5b9)
}

// A truth maps each instance that should be registered to its version.
type truth map[instance]int

func (t truth) digests() map[service]digest {
	digests := map[service]digest{}
	for i, version := range t {
		d := digests[i.Service]
		d.add(i.port(version))
		digests[i.Service] = d
	}
	return digests
}

// plan schedules changes of random candidates at an even rate, and records them in t.
func (t truth) plan(random *rand.Rand, candidates []instance, rate float64, length time.Duration) (changes []change) {
	for k := range int(math.Ceil(rate * length.Seconds())) {
		i := candidates[random.IntN(len(candidates))]
		if version, exists := t[i]; exists && version+1 < maxVersions {
			t[i]++
			changes = append(changes, change{i, t[i], time.Duration(float64(k) / rate * float64(time.Second))})
		}
	}
	return changes
}
