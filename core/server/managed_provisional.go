package server

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strconv"
)

// A member with CA keys may never have been started with --init or a token, because it was restored
// from a snapshot or belongs to an adopted cluster. Its saved settings are then provisional. A start
// whose flags describe the member ignores them, and any other start makes them permanent.

// SaveRestored records the name and the peer URLs of a member that was just restored from the
// snapshot of a cluster with CAs. It keeps any settings that the data directory already holds.
func (c *Config) SaveRestored() error {
	old, _ := loadSettings(c.keyringDir())
	if old != nil && !old.Provisional {
		if old.ClientCertAuth {
			return InheritClientCertAuth(c.dataDir())
		}
		return nil
	}
	s := &savedSettings{Provisional: true, InheritedCertAuth: old.requiresClientCert()}
	if c.Name != Default().Name {
		s.Name = c.Name
	}
	filled := *c
	filled.applyDefaults()
	members, err := parseCluster(filled.InitialCluster)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(members[c.Name], isTLS) {
		s.Peer.Advertise = members[c.Name]
	}
	return s.save(c.keyringDir())
}

// flagsSuffice reports whether the flags describe the member without the saved settings, which may
// be nil.
func (c *Config) flagsSuffice(saved *savedSettings, hasKeyring bool) bool {
	given := c.givenURLs()
	client, peer := len(given.Client.Listen) > 0, len(given.Peer.Listen) > 0
	switch {
	case c.Init != "" || c.EnrollFile != "" || c.EnrollToken != "":
		return false
	case saved == nil || !hasKeyring:
		return client || peer
	case !saved.Provisional:
		return false
	}
	named := c.isSet("name") || c.Name != Default().Name || cmp.Or(saved.Name, c.Name) == c.Name
	return named && client && (peer || len(saved.Peer.Advertise) == 0)
}

// completeSettings returns the settings of a member that has data, but provisional settings or none.
func (c *Config) completeSettings(saved *savedSettings) (*savedSettings, error) {
	s, given := cmp.Or(saved, &savedSettings{}), c.givenURLs()
	s.Provisional = false
	if c.Init != "" {
		s.AdminProfile, _ = c.adminProfileDir() // renewed only if it is this cluster's admin profile
	}
	known := slices.Concat(s.Peer.Advertise, given.Peer.Advertise, reachableURLs(given.Peer.Listen), given.Client.Advertise, reachableURLs(given.Client.Listen))
	i := slices.IndexFunc(known, isTLS)
	if i < 0 {
		if c.Init != "" {
			return s, nil
		}
		return nil, fmt.Errorf("%s holds a member with CA keys, but no record of its https URLs: %s; "+
			"--listen-client-urls and --listen-peer-urls can replace --init", c.DataDir, c.describeAgain())
	}
	u, err := url.Parse(known[i])
	if err != nil {
		return nil, fmt.Errorf("the member's URL: %w", err)
	}
	s.Host = u.Hostname()
	if c.Init != "" {
		if own, err := parseInit(c.Init); err != nil || own.host != s.Host {
			return s, err // the member has a new address
		}
		s.Init = c.Init
	}
	if len(s.Peer.Listen) > 0 || len(s.Peer.Advertise) == 0 || len(given.Peer.Listen) > 0 {
		return s, nil
	}

	// A restore knows only the advertised peer URLs.
	ip, err := localIP(s.Host)
	if err != nil {
		return nil, fmt.Errorf("cannot listen on %s, the peer URL that the member was restored with: %w", u, err)
	}
	s.Peer.Listen = []string{httpsURL(ip, u.Port())}
	if port, _ := strconv.Atoi(u.Port()); port > 1 && c.Init == "" && len(given.Client.Advertise) == 0 && len(given.Peer.Advertise) == 0 {
		client := strconv.Itoa(port - 1)
		s.Client = sideURLs{Listen: []string{httpsURL(ip, client)}, Advertise: []string{httpsURL(s.Host, client)}}
	}
	return s, nil
}
