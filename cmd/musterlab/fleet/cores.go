package fleet

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/musterhq/muster/cmd/musterlab/affinity"
)

// splitCores returns lists for taskset: the first n of the allowed cores, and the others.
func splitCores(allowed []int, n int) (first, others string, err error) {
	var cores []string
	for _, core := range allowed {
		cores = append(cores, strconv.Itoa(core))
	}
	if n < 1 || n >= len(cores) {
		return "", "", fmt.Errorf("--server-cores must be positive and leave one of the %d cores to the hosts", len(cores))
	}
	return strings.Join(cores[:n], ","), strings.Join(cores[n:], ","), nil
}

// assignCores divides the cores between the servers and the hosts, if --server-cores is set.
func (o *options) assignCores() error {
	if o.serverCores == 0 {
		return nil
	}
	allowed, err := affinity.Cores()
	if err != nil {
		return err
	}
	o.coresOfServers, o.coresOfHosts, err = splitCores(allowed, o.serverCores)
	return err
}

// addServer records that a child is a server. It must not have started yet.
func (f *fleet) addServer(c *child) {
	c.cores, f.servers = f.coresOfServers, append(f.servers, c)
	if f.group != nil {
		c.args = f.group.Command(c.args...)
	}
	if f.memories != nil {
		c.args = f.memories[len(f.servers)-1].Command(c.args...)
	}
}
