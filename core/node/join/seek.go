package join

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/transport"
)

// Refusals of those who join by themselves.
var (
	ErrNotAdmitted = errors.New("none of the members that answer takes anybody in by itself: give all members peer certificates (--peer-client-cert-auth) or the same --join-token-file, " +
		"or add this one by `muster ctl member add` and start it with --initial-cluster-state=existing")
	ErrNoCluster = errors.New("no member of a cluster answers yet")
	ErrTwoLists  = errors.New("--join has another first member there than here, and that one founds the cluster: give all members the same list")
)

// Seek returns when this member is taken in, or when it turns out that it founds the cluster.
func Seek(ctx context.Context, cfg *Config) (founds bool, err error) {
	if len(cfg.InitialCluster[cfg.Name]) == 0 {
		return false, fmt.Errorf("member name %q does not stand in --initial-cluster: add it, or correct --name", cfg.Name)
	}
	if cfg.Visitor == "" {
		cfg.Visitor = rand.Text()
	}
	info, err := VisitorInfo(cfg.Visitor, cfg.JoinPeers[0])
	if err != nil {
		return false, err
	}
	defer transport.Answer(ctx, cfg.PeerListeners, cfg.Tokens, info)()
	retry := time.NewTicker(askAgain)
	defer retry.Stop()
	for told := ""; ; {
		founds, err := seekOnce(ctx, cfg)
		if err == nil || ctx.Err() != nil || cfg.SeekOnce {
			return founds, err
		}
		for _, final := range []error{ErrTooOld, ErrOtherName, ErrTwoClusters, ErrTwoLists, ErrNotAdmitted, errDenied} {
			if errors.Is(err, final) {
				return false, err
			}
		}
		if why := strings.ReplaceAll(err.Error(), "\n", "; "); why != told {
			told = why
			cfg.WaitsFor("it looks for its cluster: " + why)
			cfg.Logger.Info("looking for the cluster", "peers", cfg.JoinPeers, "waits-for", why)
		}
		select {
		case <-ctx.Done():
		case <-retry.C:
		}
	}
}

func seekOnce(ctx context.Context, cfg *Config) (founds bool, err error) {
	infos, errs := AskAll(ctx, cfg, EachURL(cfg.others()))
	members := Knowing(slices.Clone(infos))
	if len(members) == 0 {
		return cfg.mayFound(infos, errs)
	}
	all, _, err := AskPeers(ctx, cfg)
	if err == nil {
		_, _, err = FindSelf(cfg, all)
	}
	if !errors.Is(err, ErrNotAdded) && !errors.Is(err, ErrLostData) {
		return false, err
	}
	err = ErrNotAdmitted
	for _, m := range members {
		if !m.Admits {
			continue
		}
		if err = introduce(ctx, cfg, m.At); err == nil {
			return false, fmt.Errorf("%w: it has just been added", ErrNotAdded) // and looks who it is
		}
		if errors.Is(err, errDenied) {
			break
		}
	}
	return false, err
}

// mayFound tells whether this member founds the cluster: none of the others knows of one.
func (c *Config) mayFound(infos []Info, errs []error) (bool, error) {
	first := c.JoinPeers[0]
	for _, i := range infos {
		switch {
		case i.Visitor == "": // it has joined, and waits to be brought up
			return false, ErrNoCluster
		case i.Visitor != c.Visitor && i.Founder != first:
			return false, fmt.Errorf("%w (%s there, %s here)", ErrTwoLists, i.Founder, first)
		}
	}
	switch own := slices.Contains(c.InitialCluster[c.Name], first); {
	case len(errs) > 0:
		return false, fmt.Errorf("%w: %w", ErrNoCluster, errors.Join(errs...))
	case c.Join:
		return false, fmt.Errorf("%w; with --initial-cluster-state=existing this one founds none", ErrNoCluster)
	case !own:
		return false, fmt.Errorf("%w; %s is to found it, being first in --join", ErrNoCluster, first)
	}
	return true, nil
}

// Application is what a member says that wants to be taken in.
type Application struct {
	Name    string `json:"name"`
	Visitor string `json:"visitor"` // what its peer port says
	// Claim is the id that it was added under and is to run as; it wants nothing else then. See claim.go.
	Claim uint64 `json:"claim,omitempty"`
}

type admission struct {
	Error string `json:"error,omitempty"`
	Final bool   `json:"final,omitempty"` // it is no use to ask again
}

var errDenied = errors.New("the cluster does not take this member in")

func introduce(ctx context.Context, cfg *Config, url string) error {
	request, err := json.Marshal(Application{Name: cfg.Name, Visitor: cfg.Visitor})
	if err != nil {
		return err
	}
	cfg.Logger.Debug("asking to be taken into the cluster", "member", url)
	a, err := ask(ctx, cfg, url, request)
	switch {
	case err != nil:
		return err
	case a.Error == "":
		return nil
	case a.Final:
		return fmt.Errorf("%w: %s", errDenied, a.Error)
	}
	return errors.New(a.Error)
}

// ask gives what the member at a URL says to an application.
func ask(ctx context.Context, cfg *Config, url string, request []byte) (a admission, err error) {
	b, err := cfg.Introduce(ctx, url, request)
	if err == nil {
		err = json.Unmarshal(b, &a)
	}
	if err != nil {
		return a, fmt.Errorf("%s: %w", url, err)
	}
	return a, nil
}

// VisitorInfo is what a member answers that has yet to join: the random name that it has given itself, and the first of its JoinPeers.
func VisitorInfo(visitor, founder string) ([]byte, error) {
	return json.Marshal(Info{Version: FirstInfoVersion, Visitor: visitor, Founder: founder})
}
