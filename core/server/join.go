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
	"github.com/musterhq/muster/internal/textfile"
)

// How a member comes into its cluster without anybody adding it: core/node/join.

func (c *Config) addJoinFlags(fs *pflag.FlagSet) {
	fs.Var(List(&c.Join, "urls"), "join", "peer URLs of the cluster's members: this one adds itself there, with an empty data directory also in place of its lost self, and votes once it has caught up. "+
		"The same list, own URL included, may be given to all members: the first of it founds the cluster, once all of them run")
	fs.StringVar(&c.JoinTokenFile, "join-token-file", c.JoinTokenFile, "file with a secret that all members share; each line is one, the first is shown and all are taken. "+
		"Without it, or certificates (--peer-client-cert-auth), only members on this machine can --join")
}

func (c *Config) validateJoin() (errs []error) {
	if c.JoinTokenFile != "" {
		if _, err := c.joinTokens(); err != nil {
			errs = append(errs, err)
		}
	}
	if len(c.Join) == 0 {
		return errs
	}
	if c.InitialCluster != "" || c.Founders.SRV != "" || c.Founders.Token != "" {
		errs = append(errs, errors.New("--join: says where the cluster is, as --initial-cluster, --discovery-srv and --discovery-token do: give one of them"))
	}
	for _, u := range c.Join {
		if err := checkURL(u, false); err != nil {
			errs = append(errs, fmt.Errorf("--join: %w", err))
		}
	}
	return errs
}

// joinTokens are the lines of --join-token-file.
func (c *Config) joinTokens() (tokens transport.Tokens, err error) {
	if c.JoinTokenFile == "" {
		return nil, nil
	}
	b, err := os.ReadFile(c.JoinTokenFile)
	if err != nil {
		return nil, fmt.Errorf("--join-token-file: %w", err)
	}
	if _, err := textfile.Unmark(b); err != nil && !c.served() {
		return nil, fmt.Errorf("--join-token-file %s: %w", c.JoinTokenFile, err)
	}
	for line := range bytes.Lines(b) {
		line = bytes.TrimSpace(line)
		if len(line) == 0 {
			continue
		}
		if len(line) < shortestToken {
			return nil, fmt.Errorf("--join-token-file %s: a line of %d characters can be guessed: write at least %d, as `openssl rand -hex 32` does", c.JoinTokenFile, len(line), shortestToken)
		}
		tokens = append(tokens, line)
	}
	if len(tokens) == 0 {
		return nil, fmt.Errorf("--join-token-file %s is empty: write a secret there, as `openssl rand -hex 32` makes one", c.JoinTokenFile)
	}
	// One member's file may have been saved with a byte order mark and another's without. Earlier releases take the mark for a part of the
	// first secret, and so must hear it as it is.
	const mark = "\ufeff"
	if bare, marked := bytes.CutPrefix(tokens[0], []byte(mark)); marked {
		return append(tokens, bare), nil
	}
	return append(tokens, append([]byte(mark), tokens[0]...)), nil
}

const shortestToken = 16

// joins settles how a member finds its cluster and who may come to it that way: on a network
// only who proves that he may.
func (c *Config) joins(nc *node.Config) (err error) {
	if nc.Tokens, err = c.joinTokens(); err != nil {
		return err
	}
	nc.Dial = nc.Tokens.Dial(nc.Dial)
	nc.JoinPeers = c.Join
	nc.Admits = len(nc.Tokens) > 0 || !slices.ContainsFunc(c.ListenPeerURLs, func(u string) bool {
		return !onThisMachine(u) && !(secure(u) && c.PeerTLS.Demands())
	})
	return nil
}

// founds tells whether this member may be the one that founds the cluster of --join.
func (c *Config) founds() bool {
	if len(c.Join) == 0 {
		return c.InitialClusterState == "new"
	}
	own := c.InitialAdvertisePeerURLs
	if len(own) == 0 {
		own = c.ListenPeerURLs
	}
	return c.InitialClusterState == "new" && slices.Contains(own, c.Join[0])
}
