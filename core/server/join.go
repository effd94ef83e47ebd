package server

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/transport"
	"github.com/musterhq/muster/internal/files/textfile"
)

// addJoinFlags defines the flags with which a member adds itself to a cluster; see core/node/join.

func (c *Config) addJoinFlags(fs *pflag.FlagSet) {
	fs.Var(List(&c.Join, "urls"), "join", "peer URLs of the cluster to join. The member adds itself, or replaces its old entry if it lost its data, and becomes a voter once it has caught up. "+
		"All members may share one list, including their own URLs; the first member in the list bootstraps the cluster once all members are running")
	fs.Var(List(&c.JoinOthers, "urls"), "join-others", "peer URLs at which further members may run, which are asked if --join leads to no cluster; unlike those in --join, they need not respond")
	fs.IntVar(&c.JoinExpect, "join-expect", c.JoinExpect, "bootstrap only once this `number` of members in --join and --join-others, including this one, have responded that they have no data")
	fs.StringVar(&c.JoinTokenFile, "join-token-file", c.JoinTokenFile, "file with secrets shared by all members, one per line; this member authenticates with the first secret and accepts any of them. "+
		"Without this flag or --peer-client-cert-auth, only members on this host can use --join")
}

func (c *Config) validateJoin() (errs []error) {
	if c.JoinTokenFile != "" {
		if _, err := c.JoinTokens(); err != nil {
			errs = append(errs, err)
		}
	}
	if len(c.Join) == 0 {
		return errs
	}
	if c.InitialCluster != "" || c.Founders.SRV != "" || c.Founders.Token != "" {
		errs = append(errs, errors.New("--join: cannot be combined with --initial-cluster, --discovery-srv or --discovery-token: set only one"))
	}
	for _, u := range c.Join {
		if err := checkURL(u, false); err != nil {
			errs = append(errs, fmt.Errorf("--join: %w", err))
		}
	}
	for _, u := range c.JoinOthers {
		if err := checkURL(u, false); err != nil {
			errs = append(errs, fmt.Errorf("--join-others: %w", err))
		}
	}
	return errs
}

// JoinTokens returns the secrets in --join-token-file, one per line.
func (c *Config) JoinTokens() (tokens transport.Tokens, err error) {
	if c.JoinTokenFile == "" {
		return nil, nil
	}
	b, err := os.ReadFile(c.JoinTokenFile)
	if err != nil {
		return nil, fmt.Errorf("--join-token-file: %w", err)
	}
	// The secrets are sent as they are stored, so UTF-16 would not match the same text in UTF-8.
	isUTF16 := bytes.HasPrefix(b, []byte("\xff\xfe")) || bytes.HasPrefix(b, []byte("\xfe\xff"))
	if isUTF16 && !c.hasData() {
		return nil, fmt.Errorf("--join-token-file %s: %w", c.JoinTokenFile, textfile.ErrNotUTF8)
	}
	for line := range bytes.Lines(b) {
		line = bytes.TrimSpace(line)
		if len(line) == 0 {
			continue
		}
		if len(line) < minTokenLength {
			return nil, fmt.Errorf("--join-token-file %s: a secret of %d characters is too short: use at least %d characters, for example from `openssl rand -hex 32`", c.JoinTokenFile, len(line), minTokenLength)
		}
		tokens = append(tokens, line)
	}
	if len(tokens) == 0 {
		return nil, fmt.Errorf("--join-token-file %s is empty: add a secret, for example from `openssl rand -hex 32`", c.JoinTokenFile)
	}
	// A token file may start with a byte order mark. Members of release 0.10.0 send the mark as part
	// of the first secret, so accept that secret with it too.
	mark := []byte("\ufeff")
	tokens[0] = bytes.TrimPrefix(tokens[0], mark)
	return append(tokens, append(mark, tokens[0]...)), nil
}

const minTokenLength = 16

// configureJoin sets how the node finds its cluster and whether it accepts join requests. Requests
// from other machines are accepted only if peers authenticate with a token or a certificate.
func (c *Config) configureJoin(nc *node.Config) (err error) {
	if nc.Tokens, err = c.JoinTokens(); err != nil {
		return err
	}
	nc.Dial = nc.Tokens.Dial(nc.Dial)
	nc.JoinPeers, nc.JoinOthers, nc.JoinExpect = c.Join, c.JoinOthers, c.JoinExpect
	nc.Admits = len(nc.Tokens) > 0 || !slices.ContainsFunc(c.ListenPeerURLs, func(u string) bool {
		return !isLocalURL(u) && !(isTLS(u) && c.PeerTLS.Demands())
	})
	return nil
}

// mayBootstrap reports whether the settings allow this member to bootstrap a cluster. With --join,
// only the member whose peer URL comes first in the --join list may do so.
func (c *Config) mayBootstrap() bool {
	if len(c.Join) == 0 {
		return c.InitialClusterState == "new"
	}
	own := c.InitialAdvertisePeerURLs
	if len(own) == 0 {
		own = c.ListenPeerURLs
	}
	return c.InitialClusterState == "new" && slices.Contains(own, c.Join[0])
}
