package member

import (
	"errors"
	"net/http"
	"time"

	"github.com/musterhq/muster/cmd/internal/console"
	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/authn"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/client/httpstatus"
)

// consoleLogin serves the routes behind "muster ctl console". The command creates a code, and the
// browser trades the code for a login token of the command's user.
type consoleLogin struct {
	member *server.Insight
	off    bool // the console is disabled
	codes  loginCodes
}

func (l *consoleLogin) mount(local server.InProcess) error {
	route := func(a httpx.Access, serve func(*http.Request) (any, error)) httpx.Route {
		handler := func(w http.ResponseWriter, q *http.Request) {
			w.Header().Set("Cache-Control", "no-store")
			if l.off {
				httpx.WriteError(w, q, http.StatusConflict, console.Disabled)
			} else if answer, err := serve(q); err != nil {
				httpx.WriteError(w, q, httpstatus.Of(err), err.Error())
			} else {
				httpx.WriteJSON(w, http.StatusOK, answer)
			}
		}
		return httpx.Route{Access: a, Body: httpx.SmallBody, OwnTurns: true, Handler: httpx.Handler{HandlerFunc: handler}}
	}
	l.codes.mark = markCode(l.member.Node().ID())
	l.member.AnswerWith(l.answerPeer)
	return errors.Join(
		local.Handle("POST "+console.CodesPath, route(httpx.User, l.createCode)),
		local.Handle("POST "+console.LoginPath, route(httpx.Public, l.redeemCode)))
}

func (l *consoleLogin) createCode(q *http.Request) (any, error) {
	state, caller := l.member.Node().View().Auth, access.From(q.Context())
	if !state.Enabled {
		return console.Code{}, nil
	}
	// Reject login tokens, because their holder could otherwise extend a login indefinitely.
	given := httpx.CredentialsOf(q)
	if given.Token != "" && !given.Basic {
		return nil, httpx.Errorf(http.StatusForbidden, "a login token cannot create another login: use a password or a client certificate")
	}
	pass, err := authn.NewPass(state, caller)
	if errors.Is(err, auth.ErrFailed) {
		return nil, httpx.Errorf(http.StatusForbidden, "%.300q cannot log in to the console: use a user, or an identity that was enrolled as a client", caller.User)
	} else if err != nil {
		return nil, httpx.Errorf(http.StatusServiceUnavailable, "users or roles changed during the request: try again")
	}
	if !given.Basic {
		pass.Certificate = access.ClientOf(q).Manual
	}
	code, ok := l.codes.create(pass, time.Now())
	if !ok {
		return nil, httpx.Errorf(http.StatusTooManyRequests, "this member has too many unused login URLs: try again in %v", codeLifetime)
	}
	return console.Code{Code: code, User: caller.User, TTL: int(codeLifetime.Seconds())}, nil
}

var errSpentCode = httpx.Errorf(http.StatusGone,
	"the login URL has expired, was already used or is for another member: run 'muster ctl console' again")

func (l *consoleLogin) redeemCode(q *http.Request) (any, error) {
	var given struct {
		Code string `json:"code"`
	}
	body, err := httpx.ReadBody(q.Body)
	if err == nil {
		err = httpx.DecodeJSON(body, &given)
	}
	if err != nil {
		// The decoder's error is not shown, because it may quote a part of the code.
		return nil, httpx.Errorf(httpstatus.Of(err), "the request's body must be a small JSON object with the field code")
	}
	pass, err := l.takePass(q.Context(), given.Code)
	if err != nil {
		return nil, err
	}
	token, err := l.member.RedeemPass(q.Context(), pass)
	if errors.Is(err, auth.ErrFailed) || errors.Is(err, auth.ErrNotEnabled) {
		return nil, errSpentCode
	}
	return map[string]string{"token": token}, err
}
