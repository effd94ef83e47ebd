package agent

import (
	"fmt"
	"regexp"
	"strings"
	"sync"
	"testing"
)

// A sender is a kind of HTTP client, with the status that each of its requests must get.
type sender struct {
	name, login, token, want string
	padding                  int
}

// sendTogether posts to a path from several goroutines for each sender. It returns how many requests
// succeeded. The bodies begin with "by-" and the status that the sender expects.
func sendTogether(t *testing.T, server, path string, senders ...sender) (accepted int) {
	t.Helper()
	const goroutines, requests = 4, 5
	var wg sync.WaitGroup
	for _, s := range senders {
		if s.want == "200" {
			accepted += goroutines * requests
		}
		var header []string
		if s.token != "" {
			header = []string{"Authorization", s.token}
		}
		for range goroutines {
			wg.Go(func() {
				for range requests {
					got := call("POST", s.login+server, path, "by-"+s.want+strings.Repeat(" ", s.padding), header...)
					if !strings.HasPrefix(got, s.want) {
						t.Errorf("%s at %s%s: got %s, want status %s", s.name, server, path, got, s.want)
					}
				}
			})
		}
	}
	wg.Wait()
	return accepted
}

func TestConcurrentRequestsKeepTheirOwnPermissionsAndLimits(t *testing.T) {
	c := startCluster(t, 1, "--max-request-bytes=100000")
	h := newHost(t, c.Endpoints(), "h", enableAuth(t, c))
	ctl(t, c, addUser("writer", "readwrite", "app/")...)
	ctl(t, c, addUser("viewer", "read", "app/")...)
	ctl(t, c, addUser("former", "readwrite", "app/")...)
	ctl(t, c, "quota set app/small/ --bytes 50000")
	tokenOf := func(user string) string {
		login := call("POST", member(c), "/v3/auth/authenticate", `{"name":"`+user+`","password":"secret"}`)
		return regexp.MustCompile(`"token":"([^"]+)`).FindStringSubmatch(login)[1]
	}

	accepted := 0
	sendEverywhere := func(folder string, senders ...sender) {
		t.Helper()
		for _, server := range []string{member(c), h.http} {
			accepted += sendTogether(t, server, "/v1/topics/app%2F"+folder+"%2Ft", senders...)
			accepted += sendTogether(t, server, "/v1/queues/app%2F"+folder+"%2Fq/items", senders...)
		}
	}
	writer := sender{name: "a writer", login: "writer:secret@", want: "200"}
	former := sender{name: "a former writer", login: "former:secret@", want: "200"}
	formerToken := sender{name: "a former writer's token", token: tokenOf("former"), want: "200"}
	sendEverywhere("large", writer, former, formerToken,
		sender{name: "a reader", login: "viewer:secret@", want: "403"},
		sender{name: "a reader's token", token: tokenOf("viewer"), want: "403"},
		sender{name: "a client without credentials", want: "40"}, // the agent has a default user
		sender{name: "an oversized message", login: writer.login, want: "413", padding: 110_000},
	)
	sendEverywhere("small", writer, sender{name: "over the quota", login: writer.login, want: "507", padding: 60_000})

	ctl(t, c, "user revoke-role former former")
	former.want, formerToken.want = "403", "403"
	sendEverywhere("large", writer, former, formerToken)

	ctl(t, c, "user grant-role former former", "user delete former")
	formerToken.want = "401"
	sendEverywhere("large", writer, formerToken)

	stored := ctl(t, c, "get app/ --prefix --print-value-only")
	counts := fmt.Sprint(strings.Count(stored, "by-"), strings.Count(stored, "by-200"))
	equal(t, "stored messages, and accepted ones among them", counts, fmt.Sprint(accepted, accepted))
}
