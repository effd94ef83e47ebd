package ctl

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/discovery/httpapi"
	"github.com/musterhq/muster/internal/retry"
	"github.com/musterhq/muster/sdk"
)

// waiting is how long a command waits for everybody to have heard of what it did; 0: not at all.
type waiting struct{ time.Duration }

func (p *waiting) addFlag(fs *pflag.FlagSet) {
	fs.DurationVar(&p.Duration, "wait", 0, "return once every watcher has been told and the longest DNS TTL has passed; if somebody isn't told within this time, name him")
	fs.Lookup("wait").NoOptDefVal = "30s"
}

// await returns once all members have told everybody who follows the services what happened up to rev, and no resolver may
// still answer from before that.
func (p waiting) await(ctx context.Context, v *invocation, client *sdk.Client, services []string, rev int64) error {
	if p.Duration == 0 || rev == 0 {
		return nil
	}
	listing, cancel := context.WithTimeout(ctx, v.g.commandTimeout)
	defer cancel()
	members, err := client.MemberList(listing)
	if err != nil {
		return err
	}
	tls, err := v.g.tlsConfig()
	if err != nil {
		return err
	}
	asker := &http.Client{Transport: &http.Transport{TLSClientConfig: tls}}
	defer asker.CloseIdleConnections()
	query := url.Values{"service": services, "rev": {strconv.FormatInt(rev, 10)}, "wait": {strconv.Itoa(int(max(p.Duration, time.Second) / time.Second))}}.Encode()
	ctx, cancel = context.WithTimeout(ctx, p.Duration+v.g.commandTimeout)
	defer cancel()
	ttl, err := v.told(ctx, asker, members, query)
	if err != nil {
		return err
	}
	if !retry.Sleep(ctx, time.Duration(ttl)*time.Second) {
		return ctx.Err()
	}
	// Programs of the first release are known as such only when they have been here for some seconds.
	_, err = v.told(ctx, asker, members, query)
	return err
}

// told has each member wait until it has told everybody, and returns the longest DNS TTL.
func (v *invocation) told(ctx context.Context, asker *http.Client, members []sdk.Member, query string) (ttl uint32, err error) {
	answers, late := make([]httpapi.Heard, len(members)), make([][]string, len(members))
	var all sync.WaitGroup
	for i, m := range members {
		all.Go(func() {
			name := m.Name
			if name == "" {
				name = strconv.FormatUint(m.ID, 16)
			}
			err := v.heard(ctx, asker, m.ClientURLs, query, &answers[i])
			if err != nil {
				late[i] = []string{fmt.Sprintf("member %s (%v)", name, err)}
			}
			for _, who := range answers[i].Late {
				late[i] = append(late[i], who+" at member "+name)
			}
		})
	}
	all.Wait()
	if names := slices.Concat(late...); len(names) > 0 {
		return 0, &failure{
			code: exitError, text: "it is decided, but has yet to be heard of by " + strings.Join(names, ", "),
			hint: "who is cut off may go on with what he knows: look there, or wait longer with --wait=2m",
		}
	}
	for _, a := range answers {
		ttl = max(ttl, a.TTL)
	}
	return ttl, nil
}

// heard asks one member, at the first of its addresses that answers.
func (v *invocation) heard(ctx context.Context, asker *http.Client, urls []string, query string, answer *httpapi.Heard) error {
	err := errors.New("it hasn't said where it serves clients")
	for _, u := range urls {
		if err = v.ask(ctx, asker, u+"/v1/heard?"+query, answer); err == nil {
			return nil
		}
	}
	return err
}

func (v *invocation) ask(ctx context.Context, asker *http.Client, url string, answer any) error {
	q, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	switch {
	case v.g.token != "":
		q.Header.Set("Authorization", v.g.token)
	case v.user != "":
		q.SetBasicAuth(v.user, v.password)
	}
	r, err := asker.Do(q)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	if r.StatusCode != http.StatusOK {
		return fmt.Errorf("%s answers %s", url, r.Status)
	}
	return json.NewDecoder(r.Body).Decode(answer)
}
