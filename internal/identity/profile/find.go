package profile

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/identity/clientenv"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
)

const (
	// Default is the name of the profile that is used unless another is chosen.
	Default = "default"
	// None is the choice that disables profiles.
	None = "none"
	// SystemDir holds the profile of a packaged member's administrator. It stands in for a missing
	// default profile.
	SystemDir = "/var/lib/muster/profile"
	// These environment variables keep tests away from the developer's profiles. The first replaces
	// SystemDir, and the second names a configuration directory to treat as unavailable.
	systemVariable = "MUSTERTEST_SYSTEM_PROFILE"
	hiddenVariable = "MUSTERTEST_HIDDEN_CONFIG"

	// probeTimeout limits the wait for endpoints that no profile lists.
	probeTimeout = time.Second
)

// Dir returns the directory of a profile. The argument is a path if it contains a separator, and
// otherwise the name of one of the user's profiles. The empty name means [Default].
func Dir(nameOrPath string) (string, error) { return userPlaces().dir(nameOrPath) }

// Dirs returns the directories that seem to hold the user's profiles, and [SystemDir] if this user
// can read it. The default profile comes first.
func Dirs() []string { return userPlaces().dirs() }

// Find returns the client profile to use, or nil if none applies. choice is a name, a path, [None]
// or empty. endpoints is empty unless the user has specified some.
//
// With endpoints, a profile applies only if they belong to its cluster. If the profile does not
// list one, as with an alias or a new member, Find asks the endpoint for its certificate, and
// presents nothing in return. It is an error if a chosen profile is missing or does not apply.
func Find(choice string, endpoints []string) (*Profile, error) {
	return userPlaces().find(choice, endpoints)
}

// A Query describes the settings that compete with a profile.
type Query struct {
	Choice    string   // as for Find
	Endpoints []string // as for Find
	OwnTLS    bool     // the user has specified CAs or a certificate, or asked for no verification or no TLS
	// Login is set if, without a profile, a password or a login token would be sent in plain text to
	// an endpoint that has no scheme. It is then an error if no endpoint reveals its cluster.
	Login bool
}

// Resolve returns the profile that supplies TLS, if any. It also returns the endpoints to use, if
// they come from a profile.
//
// With OwnTLS, only a chosen profile applies, and only for its endpoints. Ignoring it would send the
// request to the default endpoint, which may belong to another cluster.
func (q Query) Resolve() (p *Profile, endpoints []string, err error) {
	if q.OwnTLS && (q.Choice == "" || len(q.Endpoints) > 0) {
		return nil, nil, nil
	}
	in := userPlaces()
	in.login = q.Login
	if p, err = in.find(q.Choice, q.Endpoints); p != nil && len(q.Endpoints) == 0 {
		endpoints = p.Endpoints()
	}
	if q.OwnTLS {
		p = nil
	}
	return p, endpoints, err
}

// Name returns the choice that selects the profile in dir: its name if it has one, or else dir.
func Name(dir string) string {
	if filepath.Dir(dir) == userPlaces().user {
		return filepath.Base(dir)
	}
	return dir
}

// IsDefault reports whether a profile in dir is used without being chosen.
func IsDefault(dir string) bool { return userPlaces().isDefault(dir) }

// places says where profiles are.
type places struct {
	user    string // holds the user's profiles; empty if unknown
	userErr error  // why user is empty
	system  string
	login   bool // see Query.Login
}

func userPlaces() places {
	system := cmp.Or(os.Getenv(systemVariable), SystemDir)
	config, err := os.UserConfigDir()
	if err == nil && config == os.Getenv(hiddenVariable) {
		err = errors.New(hiddenVariable + " hides them")
	}
	if err == nil {
		config, err = filepath.Abs(config)
	}
	if err != nil {
		return places{userErr: err, system: system}
	}
	return places{user: filepath.Join(config, "muster", "profiles"), system: system}
}

func (in places) dir(choice string) (string, error) {
	switch {
	case strings.ContainsAny(choice, "/"+string(filepath.Separator)):
		return filepath.Abs(choice)
	case choice == None:
		return "", errors.New(`the profile name "none" means that no profile is used: choose another name`)
	case strings.HasPrefix(choice, "."):
		return "", fmt.Errorf("the profile name %q starts with a dot: for a directory, write a path such as ./%s", choice, choice)
	case in.user == "":
		return "", fmt.Errorf("cannot locate this user's profiles (%w): specify the profile as a path", in.userErr)
	}
	return filepath.Join(in.user, cmp.Or(choice, Default)), nil
}

func (in places) dirs() (dirs []string) {
	var others []string
	entries, _ := os.ReadDir(in.user) // none on failure
	for _, e := range entries {
		dir := filepath.Join(in.user, e.Name())
		if _, err := os.Lstat(filepath.Join(dir, recordFile)); err != nil && !errors.Is(err, fs.ErrPermission) {
			continue
		}
		if e.Name() == Default {
			dirs = append(dirs, dir)
		} else {
			others = append(others, dir)
		}
	}
	if f, err := os.Open(filepath.Join(in.system, recordFile)); err == nil {
		_ = f.Close()
		dirs = append(dirs, in.system)
	}
	return append(dirs, others...)
}

// isDefault reports whether dir holds a profile that is used without being chosen.
func (in places) isDefault(dir string) bool {
	return dir == in.system || dir == filepath.Join(in.user, Default)
}

func (in places) find(choice string, endpoints []string) (*Profile, error) {
	switch {
	case choice == None:
		return nil, nil
	case choice != "":
		return in.findChosen(choice, endpoints)
	case len(endpoints) > 0:
		return in.findFor(endpoints)
	}
	if dirs := in.dirs(); len(dirs) > 0 && in.isDefault(dirs[0]) {
		return OpenClient(dirs[0])
	}
	return nil, nil
}

func (in places) findChosen(choice string, endpoints []string) (*Profile, error) {
	dir, err := in.dir(choice)
	if err != nil {
		return nil, err
	}
	p, err := OpenClient(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w: create it with 'muster ctl enroll', or see 'muster ctl profile list'", err)
	} else if err != nil {
		return nil, err
	}
	r := &p.current().record
	answers := probe(slices.DeleteFunc(slices.Clone(endpoints), r.lists))
	for _, e := range endpoints {
		if answers[e].excludes(r) {
			return nil, fmt.Errorf("%s is not a TLS endpoint of the cluster of the profile in %s, whose endpoints are %s: omit the endpoints, or choose another profile or %q; "+
				"an agent cannot pass a certificate on, so its callers use a password or their host's local roles",
				e, dir, strings.Join(r.Endpoints, ","), None)
		}
	}
	p.Via(endpoints...)
	return p, nil
}

// A candidate is a profile that has been read without its key.
type candidate struct {
	dir string
	record
}

func (in places) findFor(endpoints []string) (*Profile, error) {
	if slices.ContainsFunc(endpoints, isPlaintext) {
		return nil, nil
	}
	var all, listing []candidate
	for _, dir := range in.dirs() {
		if r, err := readRecord(dir); err == nil && r.Kind == enroll.Client {
			all = append(all, candidate{dir, r})
			if !slices.ContainsFunc(endpoints, func(e string) bool { return !r.lists(e) }) {
				listing = append(listing, candidate{dir, r})
			}
		}
	}
	found := listing
	if len(all) > 0 && len(listing) != 1 {
		// Profiles of several clusters list the same endpoint if one cluster has replaced another.
		answers := probe(endpoints)
		found = slices.DeleteFunc(all, func(c candidate) bool { return !c.fits(endpoints, answers) })
		if e := undecided(endpoints, answers); in.login && len(found) == 0 && e != "" {
			return nil, fmt.Errorf("%s does not answer, so it is unknown whether it belongs to a profile's cluster and needs TLS: try again, choose a profile, or write http://%[1]s to log in without TLS", e)
		}
	}
	if len(found) == 0 {
		return nil, nil
	}
	if len(found) > 1 && !in.isDefault(found[0].dir) {
		return nil, fmt.Errorf("the profiles %q and %q both belong to these endpoints: choose one with --profile or MUSTERCTL_PROFILE",
			filepath.Base(found[0].dir), filepath.Base(found[1].dir))
	}
	p, err := OpenClient(found[0].dir)
	if err == nil {
		p.Via(endpoints...)
	}
	return p, err
}

// undecided returns an endpoint without a scheme if all endpoints are down, and otherwise "".
func undecided(endpoints []string, answers map[string]answer) (bare string) {
	for _, e := range endpoints {
		if a := answers[e]; a.chain != nil || a.stranger || a.hungUp {
			return ""
		}
		if !strings.Contains(e, "://") {
			bare = e
		}
	}
	return bare
}

func readRecord(dir string) (record, error) {
	d, err := openDirectory(dir)
	if err != nil {
		return record{}, err
	}
	defer d.close()
	return d.readRecord()
}

func isPlaintext(endpoint string) bool {
	return strings.HasPrefix(endpoint, "http://") || strings.HasPrefix(endpoint, "unix://")
}

// lists reports whether endpoint is one of r's, and uses TLS.
func (r *record) lists(endpoint string) bool {
	endpoint = clientenv.Canonical(endpoint, true)
	return !isPlaintext(endpoint) && slices.ContainsFunc(r.Endpoints, func(e string) bool { return clientenv.Canonical(e, true) == endpoint })
}

// fits reports whether one of the endpoints is known to belong to r's cluster, and none is known
// not to.
func (r *record) fits(endpoints []string, answers map[string]answer) (fits bool) {
	for _, e := range endpoints {
		if answers[e].excludes(r) {
			return false
		}
		fits = fits || r.lists(e) || answers[e].chain != nil
	}
	return fits
}

// An answer is the result of probing an endpoint. It is zero if the endpoint is down.
type answer struct {
	chain    exchange.Chain
	stranger bool
	hungUp   bool // it closed the connection without a TLS alert, as etcd does if it has no TLS
}

func (a answer) excludes(r *record) bool {
	return a.stranger || a.chain != nil && !a.chain.DescendsFrom(r.pins()...)
}

// probe returns the answers of the endpoints.
func probe(endpoints []string) map[string]answer {
	ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	answers := make(map[string]answer)
	for _, e := range endpoints {
		wg.Go(func() {
			a := answer{stranger: isPlaintext(e)}
			for _, address := range exchange.Addresses([]string{e}) {
				chain, err := exchange.Probe(ctx, address)
				a = answer{chain, exchange.IsStranger(err), exchange.HungUp(err)}
			}
			mu.Lock()
			defer mu.Unlock()
			answers[e] = a
		})
	}
	wg.Wait()
	return answers
}
