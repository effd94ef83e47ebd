package server

import (
	"cmp"
	"context"
	"crypto"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/files/atomicfile"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
	"github.com/musterhq/muster/internal/identity/profile"
)

// adminName is the name of the identity in the admin profile.
const adminName = enroll.AdminName

// adminProfileDir returns the directory that --admin-profile selects.
func (c *Config) adminProfileDir() (string, error) {
	dir, err := profile.Dir(c.adminProfileChoice())
	if err == nil {
		dir, err = filepath.Abs(dir)
	}
	if err != nil {
		return "", fmt.Errorf("--admin-profile: %w", err)
	}
	return dir, nil
}

func (c *Config) adminProfileChoice() string { return cmp.Or(c.AdminProfile, profile.Default) }

// writeAdminProfile lists a new key as the identity client:admin, and writes its profile. It changes
// nothing if there is a working admin profile already, and never destroys another profile. A key
// that has lost the root role is replaced, so that copies of it do not regain the role.
func (s *Server) writeAdminProfile() error {
	if err := s.untilDone("reading the identities", s.node.ReadBarrier); err != nil {
		return err
	}
	first, err := s.cfg.adminProfileDir()
	if err != nil {
		return err
	}
	dir, suffix, use := first, "", s.classifyProfile(first)
	for n := 2; use == profileTaken; n++ {
		if n > maxProfiles {
			return fmt.Errorf("cannot write the admin profile, because %s is in use or unreadable: set --admin-profile to another name or directory", first)
		}
		suffix = profileSuffix(n)
		dir = first + suffix
		use = s.classifyProfile(dir)
	}
	if s.adminProfile = s.cfg.adminProfileChoice() + suffix; strings.ContainsAny(s.adminProfile, `/\`) {
		s.adminProfile = dir
	}
	if saved := s.cfg.managed.saved; saved != nil {
		saved.AdminProfile = dir
	}
	if suffix != "" {
		s.log.Warn("another profile already has the admin profile's name; using a different name", "kept", first, "admin-profile", s.adminProfile, "use-with", "muster ctl --profile "+s.adminProfile)
	}
	switch use {
	case profileWorks:
		s.log.Info("keeping the admin profile, which still has the root role; its endpoints are updated if necessary",
			"directory", dir)
		return nil
	case profileDemoted:
		s.log.Warn("replacing the admin profile, which has lost the root role", "directory", dir)
	case profileObsolete:
		if err := s.moveProfileAside(dir); err != nil {
			return err
		}
	}
	_, err = profile.Replace(dir, enroll.Client, func(key crypto.PublicKey) (resp enroll.Response, err error) {
		err = s.untilDone("adding the administrator", func(ctx context.Context) (err error) {
			resp, err = s.issuer.AddClient(ctx, adminName, []string{auth.Root}, key)
			return err
		})
		resp.Cluster = s.node.ClusterID()
		return resp, err
	})
	if err != nil {
		return fmt.Errorf("cannot write the admin profile: %w: correct that, or set --admin-profile to another directory, and start again", err)
	}
	if err := atomicfile.WriteFile(filepath.Join(dir, writerFile), atomicfile.Options{Mode: 0o600}, []byte(strings.Join(s.cfg.AdvertiseClientURLs, "\n")+"\n")); err != nil {
		s.log.Warn("cannot record this member's address in the admin profile", "error", err)
	}
	s.log.Info("wrote the admin profile", "directory", dir)
	return nil
}

// moveProfileAside frees dir for a new profile.
func (s *Server) moveProfileAside(dir string) error {
	aside := profile.AsideDir(dir, time.Now())
	if err := os.Rename(dir, aside); err != nil {
		return fmt.Errorf("cannot move the previous profile aside: %w: "+
			"set --admin-profile to another name or directory", err)
	}
	s.log.Warn("moved the previous profile aside", "from", dir, "to", aside)
	return nil
}

// maxProfiles bounds the search for an unused name.
const maxProfiles = 100

// profileSuffix returns what the nth choice for the admin profile's name adds to --admin-profile.
func profileSuffix(n int) string {
	if n == 1 {
		return ""
	}
	return "-" + strconv.Itoa(n)
}

// A profileUse says what to do with the directory that the admin profile should go to.
type profileUse int

const (
	profileAbsent   profileUse = iota
	profileWorks               // it is this cluster's current admin profile
	profileDemoted             // it is that profile, but has lost the root role
	profileRevoked             // it is a former admin profile of this cluster
	profileObsolete            // it belongs to an earlier cluster at this member's address
	profileTaken               // it may still be useful to someone
)

func (s *Server) classifyProfile(dir string) profileUse {
	p, err := profile.Open(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return profileAbsent
	}
	if err != nil {
		return profileTaken
	}
	users, admin := s.node.View().Auth, enroll.User(enroll.Client, adminName)
	trust := users.Trust()
	ours := trust != nil && slices.ContainsFunc(pinsOf(p), func(pin enroll.Digest) bool { return hasPin(*trust, pin) })
	urls := slices.Concat(s.cfg.AdvertiseClientURLs, profile.ClientURLs(s.listMembers()))
	switch {
	case !p.LeadsTo(s.node.ClusterID(), urls):
		// This may be a restored copy of the profile's cluster, with the same CAs and identities.
	case users.Admits(admin, enroll.KeyOf(p.Certificate())):
		if !users.Identity(admin).IsAdmin() {
			return profileDemoted
		}
		return profileWorks
	case ours && p.User() == admin && p.ClusterID() == s.node.ClusterID():
		return profileRevoked
	case ours && p.User() == admin && answeringEndpoint(s.ctx, p, urls) == "", !ours && p.Kind() == enroll.Client && s.cfg.isListedIn(p):
		return profileObsolete
	}
	return profileTaken
}

// listMembers returns the members, as far as a profile depends on them.
func (s *Server) listMembers() (members []*pb.Member) {
	for _, m := range s.node.View().Members {
		members = append(members, &pb.Member{ClientURLs: m.ClientURLs, IsLearner: m.IsLearner})
	}
	return members
}

// isListedIn reports whether one of this member's URLs is among the endpoints of p.
func (c *Config) isListedIn(p *profile.Profile) bool {
	return slices.ContainsFunc(p.Endpoints(), func(u string) bool { return slices.Contains(c.AdvertiseClientURLs, u) })
}

// writerFile, in an admin profile, lists the client URLs of the member that wrote the profile. The
// profile's endpoints lose those URLs once the member has left the cluster, as after a recovery.
const writerFile = "written-by"

// wroteProfile reports whether a member at one of this member's URLs wrote the profile in dir.
func (c *Config) wroteProfile(dir string) bool {
	urls, _ := os.ReadFile(filepath.Join(dir, writerFile)) // other profiles lack the file
	return slices.ContainsFunc(strings.Fields(string(urls)), func(u string) bool { return slices.Contains(c.AdvertiseClientURLs, u) })
}

// pinsOf returns the pins of the CAs that p trusts.
func pinsOf(p *profile.Profile) (pins []enroll.Digest) {
	for _, ca := range p.CAs() {
		pins = append(pins, enroll.KeyOf(ca))
	}
	return pins
}

// profileTimeout bounds the member's own connections to the endpoints of a profile.
const profileTimeout = 2 * time.Second

// survivorInProfile describes a running member that the existing admin profile lists, if that
// profile also knows this member's address. It returns "" if there is none.
func (c *Config) survivorInProfile(ctx context.Context) string {
	dir, _ := c.adminProfileDir() // Prepare has checked it
	p, err := profile.Open(dir)
	if err != nil || !c.isListedIn(p) && !c.wroteProfile(dir) {
		return ""
	}
	if address := answeringEndpoint(ctx, p, c.AdvertiseClientURLs); address != "" {
		return fmt.Sprintf("the profile %s also lists %s, which answers", dir, address)
	}
	return ""
}

// answeringEndpoint returns the address of an endpoint of p, other than the given URLs, at which a
// member with p's CAs answers. It returns "" if there is none.
func answeringEndpoint(ctx context.Context, p *profile.Profile, except []string) string {
	ctx, cancel := context.WithTimeout(ctx, profileTimeout)
	defer cancel()
	others := exchange.Addresses(slices.DeleteFunc(p.Endpoints(), func(u string) bool { return slices.Contains(except, u) }))
	found := make([]string, len(others))
	var probes sync.WaitGroup
	for i, address := range others {
		probes.Go(func() {
			if chain, err := exchange.Probe(ctx, address); err == nil && chain.DescendsFrom(pinsOf(p)...) {
				found[i] = address
				cancel()
			}
		})
	}
	probes.Wait()
	return cmp.Or(found...)
}

// refreshAdminProfile renews the admin profile in dir if the members have changed. The administrator
// can then reach the cluster while this member is down, or after it has moved.
func (s *Server) refreshAdminProfile(dir string, endpoints []string) error {
	if dir == "" {
		return nil
	}
	if use := s.classifyProfile(dir); use != profileWorks && use != profileDemoted {
		return nil
	}
	p, err := profile.Open(dir)
	if err != nil || !p.Lags(s.node.ClusterID(), s.listMembers()) {
		return err
	}
	// None of the profile's endpoints may be in use any longer.
	endpoints = slices.Concat(endpoints, reachableURLs(s.cfg.ListenClientURLs))
	p.Via(endpoints...)
	if s.cfg.wroteProfile(dir) { // the profile may have followed a copy while this member was down
		p.MayMoveTo(endpoints...)
	}
	ctx, cancel := context.WithTimeout(s.ctx, profileTimeout)
	defer cancel()
	return p.Renew(ctx)
}
