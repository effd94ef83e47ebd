package ctl

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/discovery/httpapi"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/base/saturate"
	"github.com/musterhq/muster/sdk"
)

// waitFlag is the value of --wait: how long to wait for a change to reach all watchers. Zero
// disables waiting.
type waitFlag struct{ time.Duration }

func (p *waitFlag) addFlag(fs *pflag.FlagSet) {
	fs.DurationVar(&p.Duration, "wait", 0, "wait until all watching clients have received the change and cached DNS answers have expired; fail if a client has not received it within this duration")
	fs.Lookup("wait").NoOptDefVal = "30s"
}

// await blocks until every member has delivered revision rev to all watchers of the services, and
// until older DNS answers have expired from resolvers' caches.
func (p waitFlag) await(ctx context.Context, v *invocation, client *sdk.Client, services []string, rev int64) error {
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
	httpClient := &http.Client{Transport: &http.Transport{TLSClientConfig: tls}}
	defer httpClient.CloseIdleConnections()
	query := url.Values{"service": services, "rev": {strconv.FormatInt(rev, 10)}, "wait": {strconv.Itoa(int(max(p.Duration, time.Second) / time.Second))}}.Encode()
	ctx, cancel = context.WithTimeout(ctx, saturate.Add(p.Duration, v.g.commandTimeout))
	defer cancel()
	ttl, err := v.awaitDelivery(ctx, httpClient, members, query)
	if err != nil {
		return err
	}
	if !retry.Sleep(ctx, time.Duration(ttl)*time.Second) {
		return ctx.Err()
	}
	return nil
}

// awaitDelivery waits until every member has notified all its watchers, and returns the longest DNS
// TTL.
func (v *invocation) awaitDelivery(ctx context.Context, httpClient *http.Client, members []sdk.Member, query string) (ttl uint32, err error) {
	answers, late := make([]httpapi.Heard, len(members)), make([][]string, len(members))
	inParallel(members, func(i int, m sdk.Member) {
		name := cmp.Or(m.Name, strconv.FormatUint(m.ID, 16))
		err := v.queryDelivery(ctx, httpClient, m.ClientURLs, query, &answers[i])
		if err != nil {
			late[i] = []string{fmt.Sprintf("member %s (%v)", name, err)}
		}
		for _, watcher := range answers[i].Late {
			late[i] = append(late[i], watcher+" at member "+name)
		}
	})
	if names := slices.Concat(late...); len(names) > 0 {
		return 0, &failure{
			code: exitError, text: "the change is stored, but has not yet reached " + strings.Join(names, ", "),
			hint: "a disconnected client may keep using old data; check the listed clients and members, or wait longer, for example with --wait=2m",
		}
	}
	for _, a := range answers {
		ttl = max(ttl, a.TTL)
	}
	return ttl, nil
}

// queryDelivery queries one member's /v1/heard at the first of its URLs that responds.
func (v *invocation) queryDelivery(ctx context.Context, httpClient *http.Client, urls []string, query string, answer *httpapi.Heard) error {
	err := errors.New("the member has not published a client URL")
	for _, u := range urls {
		if err = v.getJSON(ctx, httpClient, u+"/v1/heard?"+query, answer); err == nil {
			return nil
		}
	}
	return err
}

func (v *invocation) getJSON(ctx context.Context, httpClient *http.Client, url string, answer any) error {
	q, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	v.g.authorize(q, v.cfg)
	r, err := httpClient.Do(q)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	if r.StatusCode != http.StatusOK {
		return fmt.Errorf("%s returned HTTP status %s", url, r.Status)
	}
	return json.NewDecoder(r.Body).Decode(answer)
}
