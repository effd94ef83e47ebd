package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/sdk"
)

// FindInitialCluster sets cfg.InitialCluster from SRV records or a discovery service. It blocks
// until all initial members are known.
func FindInitialCluster(ctx context.Context, cfg *server.Config, dns *net.Resolver) (err error) {
	if len(cfg.InitialAdvertisePeerURLs) == 0 {
		cfg.InitialAdvertisePeerURLs = cfg.ListenPeerURLs
	}
	if cfg.Founders.SRV != "" {
		if err = discoverFromDNS(ctx, cfg, dns); err != nil {
			return fmt.Errorf("--discovery-srv: %w", err)
		}
	} else if err = discoverFromRegistry(ctx, cfg); err != nil {
		return fmt.Errorf("--discovery-token: %w", err)
	}
	cfg.Founders = server.Founders{} // clear the discovery settings, which are no longer needed
	cfg.Logger.Info("discovered the initial members", "initial-cluster", cfg.InitialCluster)
	return nil
}

// discoverFromDNS sets the initial cluster from etcd's SRV records. Member IDs are derived from
// peer URLs, so every member must spell the URLs exactly as the records do. This member recognizes
// its own record by its IP address and port.
func discoverFromDNS(ctx context.Context, cfg *server.Config, dns *net.Resolver) error {
	own := map[string]bool{}
	for _, s := range cfg.InitialAdvertisePeerURLs {
		u, err := url.Parse(s)
		if err != nil {
			return err
		}
		for _, a := range resolveAddresses(ctx, dns, u.Hostname(), u.Port()) {
			own[a] = true
		}
	}
	suffix := ""
	if cfg.Founders.SRVName != "" {
		suffix = "-" + cfg.Founders.SRVName
	}
	var members, mine []string
	var errs []error
	for _, s := range []struct{ service, scheme string }{{"etcd-server-ssl", "https"}, {"etcd-server", "http"}} {
		_, records, err := dns.LookupSRV(ctx, s.service+suffix, "tcp", cfg.Founders.SRV)
		errs = append(errs, err)
		for _, r := range records {
			host, port := strings.TrimSuffix(r.Target, "."), strconv.Itoa(int(r.Port))
			u, name := s.scheme+"://"+net.JoinHostPort(host, port), strconv.Itoa(len(members))
			if slices.ContainsFunc(resolveAddresses(ctx, dns, host, port), func(a string) bool { return own[a] }) {
				name, mine = cfg.Name, append(mine, u)
			}
			members = append(members, name+"="+u)
		}
	}
	if len(members) == 0 {
		return fmt.Errorf("domain %s has no SRV records for _etcd-server%s._tcp or _etcd-server-ssl%s._tcp: %w", cfg.Founders.SRV, suffix, suffix, errors.Join(errs...))
	}
	if len(mine) == 0 {
		return fmt.Errorf("none of the SRV targets %s resolves to this member's address %s: correct the DNS records or --initial-advertise-peer-urls",
			strings.Join(members, ","), strings.Join(cfg.InitialAdvertisePeerURLs, ","))
	}
	cfg.InitialCluster, cfg.InitialAdvertisePeerURLs = strings.Join(members, ","), mine
	return nil
}

// resolveAddresses returns the ip:port addresses of host, or nil if the lookup fails.
func resolveAddresses(ctx context.Context, dns *net.Resolver, host, port string) (found []string) {
	ips, _ := dns.LookupHost(ctx, host) // an unresolvable host cannot be this member
	for _, ip := range ips {
		found = append(found, net.JoinHostPort(ip, port))
	}
	return found
}

// discoverFromRegistry implements etcd's v3 discovery. Each member writes a key under the cluster's
// token. If the configured cluster size is n, the first n members to do so form the cluster.
func discoverFromRegistry(ctx context.Context, cfg *server.Config) error {
	d := &cfg.Founders
	client, err := openRegistry(ctx, cfg)
	if err != nil {
		return err
	}
	defer client.Close()
	root := "/_etcd/registry/" + d.Token
	config, err := client.Get(ctx, root+"/_config/size")
	if err != nil {
		return err
	}
	entry, _ := config.First()
	size, err := strconv.Atoi(string(entry.Value))
	if err != nil || size <= 0 {
		return fmt.Errorf("%s/_config/size has the invalid value %q: set it to the number of initial members", root, entry.Value)
	}

	var self []string
	for _, u := range cfg.InitialAdvertisePeerURLs {
		self = append(self, cfg.Name+"="+u)
	}
	id := membership.FormatID(membership.MemberID(cfg.InitialAdvertisePeerURLs, d.Token, 0))
	key := root + "/members/" + id
	first, rev, err := registeredMembers(ctx, client, root, size)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(first, func(kv sdk.KV) bool { return string(kv.Key) == key }) {
		if len(first) == size {
			return fmt.Errorf("the cluster %s already has all %d initial members: join it with --initial-cluster-state=existing", d.Token, size)
		}
		if _, err := client.Put(ctx, key, []byte(strings.Join(self, ","))); err != nil {
			return err
		}
	}
	cfg.Logger.Info("waiting for the other initial members to register", "size", size, "registry", root)
	for _, err := range client.Watch(ctx, root+"/members/", sdk.WithPrefix(), sdk.WithRev(rev+1), sdk.WithCreatedNotify()) {
		if err != nil {
			return err
		}
		if first, _, err = registeredMembers(ctx, client, root, size); err != nil {
			return err
		}
		if len(first) == size {
			break
		}
	}
	var members []string
	for _, kv := range first {
		members = append(members, string(kv.Value))
	}
	if !slices.Contains(members, strings.Join(self, ",")) {
		return fmt.Errorf("other members registered first: the cluster %s already has all %d initial members; join it with --initial-cluster-state=existing", d.Token, size)
	}
	cfg.InitialCluster, cfg.InitialClusterToken = strings.Join(members, ","), d.Token
	return nil
}

// registeredMembers returns the keys of the members that registered first, limited to the given
// cluster size. It also returns the revision at which it read them.
func registeredMembers(ctx context.Context, client *sdk.Client, root string, size int) ([]sdk.KV, int64, error) {
	all, err := client.Get(ctx, root+"/members/", sdk.WithPrefix())
	if err != nil {
		return nil, 0, err
	}
	slices.SortFunc(all.KVs, func(a, b sdk.KV) int { return cmp.Compare(a.CreateRevision, b.CreateRevision) })
	return all.KVs[:min(size, len(all.KVs))], all.Header.Revision, nil
}

func openRegistry(ctx context.Context, cfg *server.Config) (*sdk.Client, error) {
	d := &cfg.Founders
	c := sdk.Config{Endpoints: d.Endpoints, DialTimeout: d.DialTimeout, Timeout: d.RequestTimeout, Username: d.User, Password: d.Password, Logger: cfg.Logger}
	if user, password, given := strings.Cut(d.User, ":"); given && d.Password == "" {
		c.Username, c.Password = user, password
	}
	if !d.Insecure || d.SkipVerify || d.Cert != "" || d.CA != "" {
		tls, err := sdk.LoadTLS(d.CA, d.Cert, d.Key)
		if err != nil {
			return nil, err
		}
		tls.InsecureSkipVerify = d.SkipVerify
		c.TLS = tls
	}
	return sdk.Open(ctx, c)
}
