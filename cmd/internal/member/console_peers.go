package member

import (
	"bytes"
	"context"
	"encoding/base32"
	"encoding/binary"
	"net/http"
	"strings"
	"time"

	"github.com/musterhq/muster/core/authn"
	"github.com/musterhq/muster/internal/base/httpx"
)

// The code in a login URL is a mark of the member that created it, and 120 random bits. Only that
// member can spend the code, so it works once, whichever member the browser reaches.
const (
	// codeQuestion precedes a code. The answer is its pass, or codeSpent.
	codeQuestion = "login code 1\n"
	codeSpent    = "spent"
	codeTimeout  = 3 * time.Second
)

// markCode returns the first two characters of a member's codes, in the alphabet of the rest.
func markCode(member uint64) string {
	return base32.StdEncoding.EncodeToString(binary.LittleEndian.AppendUint64(nil, member))[:2]
}

// takePass spends a code at the member that created it. Several members may share a mark.
func (l *consoleLogin) takePass(ctx context.Context, code string) (*authn.Pass, error) {
	if pass := l.codes.take(code, time.Now()); pass != nil {
		return pass, nil
	}

	ctx, cancel := context.WithTimeout(ctx, codeTimeout)
	defer cancel()
	node := l.member.Node()
	failure := errSpentCode
	for _, m := range node.View().Members {
		if m.ID == node.ID() || !strings.HasPrefix(code, markCode(m.ID)) {
			continue
		}
		reply, err := node.Query(ctx, m.ID, []byte(codeQuestion+code))
		if pass, ok := authn.DecodePass(reply); err == nil && ok {
			return pass, nil
		}
		if err != nil || string(reply) != codeSpent {
			failure = httpx.Errorf(http.StatusServiceUnavailable,
				"the member that created the login URL does not respond: run 'muster ctl console' again")
		}
	}
	return nil, failure
}

// answerPeer spends a code for the member that the browser has reached.
func (l *consoleLogin) answerPeer(question []byte) []byte {
	code, mine := bytes.CutPrefix(question, []byte(codeQuestion))
	if !mine {
		return nil
	}
	if pass := l.codes.take(string(code), time.Now()); pass != nil {
		return pass.Encode()
	}
	return []byte(codeSpent)
}
