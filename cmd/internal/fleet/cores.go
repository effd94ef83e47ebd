package fleet

import (
	"fmt"
	"os"
	"strconv"
	"strings"
)

// splitCores returns lists for taskset: the first n of the allowed cores, and the others.
func splitCores(allowed string, n int) (first, others string, err error) {
	var cores []string
	for part := range strings.SplitSeq(allowed, ",") {
		from, to, isRange := strings.Cut(part, "-")
		if !isRange {
			to = from
		}
		low, err1 := strconv.Atoi(from)
		high, err2 := strconv.Atoi(to)
		if err1 != nil || err2 != nil {
			return "", "", fmt.Errorf("cannot parse the list of cores %q", allowed)
		}
		for core := low; core <= high; core++ {
			cores = append(cores, strconv.Itoa(core))
		}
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
	status, err := os.ReadFile("/proc/self/status")
	if err != nil {
		return err
	}
	_, allowed, _ := strings.Cut(string(status), "Cpus_allowed_list:\t")
	allowed, _, _ = strings.Cut(allowed, "\n")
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
		c.env = append(c.env, "MUSTER_INITIAL_AUTO_COMPACTION_RETENTION=auto") // as in the systemd unit
	}
}
