package rendezvous

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// With --join-enroll, a member without data gets an ordinary enrollment token from a ready member.
// If no member has data, the first one in --join acts as if it had been given --init.

func (s *Settings) checkEnrollment(cfg *server.Config) error {
	switch {
	case !s.Enroll:
	case cfg.Init != "" || cfg.EnrollFile != "" || cfg.EnrollToken != "":
		return errors.New("--join-enroll takes the place of --init and of an enrollment token: remove one or the other")
	case hasData(cfg) && !keyring.Exists(keyring.Dir(cfg.DataDir)):
		return fmt.Errorf("--join-enroll: %s belongs to a cluster without enrollment, which this flag cannot add: return to the previous settings", cfg.DataDir)
	}
	return nil
}

// useEnrollment configures a member that finds its peers by enrolling, or that creates the cluster.
func useEnrollment(cfg *server.Config, creates bool) {
	cfg.Join, cfg.JoinOthers, cfg.OwnAdminProfile = nil, nil, true
	if creates {
		cfg.Init = hostOf(cfg.InitialAdvertisePeerURLs[0])
	}
}

// A tokenRequest asks for the sender's enrollment token. The response is the token.
type tokenRequest struct {
	URL    string `json:"url"` // the sender's peer URL
	Secret string `json:"secret"`
}

// enroll gives cfg a token or --init, unless the member has data.
func (m *meeting) enroll(ctx context.Context, cfg *server.Config) error {
	useEnrollment(cfg, false)
	if hasData(cfg) {
		return nil
	}
	request := tokenRequest{URL: cfg.InitialAdvertisePeerURLs[0], Secret: m.secret}
	return m.await(ctx, "looking for the cluster", func() error {
		peers := m.survey(ctx)
		var refusals error
		for _, p := range peers {
			if p.Ready == 0 {
				continue
			}
			err := m.call(ctx, p.url, tokenRoute, request, &cfg.EnrollToken)
			if err == nil {
				return nil
			}
			refusals = errors.Join(refusals, err)
		}
		if refusals != nil {
			return fmt.Errorf("no member has granted a token, which needs a quorum: %w", refusals)
		}
		if err := m.checkAlone(peers, 1); err != nil {
			return fmt.Errorf("no member is ready: %w", err)
		}
		if first := m.cfg.Join[0]; first != request.URL {
			return fmt.Errorf("no member has data, and %s has not created the cluster yet", hostOf(first))
		}
		if cfg.InitialClusterState != "new" {
			return errors.New("no member has data, and --initial-cluster-state forbids creating a cluster")
		}
		useEnrollment(cfg, true)
		return nil
	})
}

func (m *meeting) serveToken(w http.ResponseWriter, r *http.Request) {
	var request tokenRequest
	var token string
	err := json.NewDecoder(r.Body).Decode(&request)
	if err == nil {
		token, err = m.grantToken(r.Context(), request)
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusConflict)
		return
	}
	_ = json.NewEncoder(w).Encode(token) // an unused token soon expires
}

// grantToken returns a token only to the process that responds at one of the listed peer URLs, and
// has no data. The join token alone, which a former member may still know, is therefore not enough.
func (m *meeting) grantToken(ctx context.Context, r tokenRequest) (string, error) {
	local := m.local.Load()
	if local == nil {
		return "", errors.New("this member is not ready")
	}
	if !slices.Contains(m.otherURLs(), r.URL) {
		return "", fmt.Errorf("%.200s is in neither --join nor --join-others", r.URL)
	}
	sender := m.ask(ctx, r.URL)
	if sender.err != nil {
		return "", fmt.Errorf("the new member does not respond on --join-port: %w", sender.err)
	}
	if sender.HasData || sender.Secret != enroll.Sum([]byte(r.Secret)) {
		return "", fmt.Errorf("another process responds at %s", r.URL)
	}
	return local.MemberToken(ctx, sender.Name)
}
