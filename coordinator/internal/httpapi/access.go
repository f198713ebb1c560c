package httpapi

// Who may ask for what (SECURITY.md):
//
//	operator   anything within the scope of his certificate, or of his token
//	viewer     to look, likewise
//	agent      to look at its own host. Whoever has taken a host over has this certificate
//
// Who is limited to some users moves their processes, and does nothing that has the rights of root.

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/trust"
)

// onBehalfOf is the header in which a coordinator that passes a request on says
// who made it. Nobody else may set it.
const onBehalfOf = "Pagurus-On-Behalf-Of"

// Headers in which an agent that passes a request on says where it was made, and by which user of that host. Nothing is allowed by them.
const (
	localHost = "Pagurus-Local-Host"
	localUser = "Pagurus-Local-User"
)

// A requester is who makes a request.
type requester struct {
	trust.Identity
	host string // where he says that he is; empty: he does not
	uid  string // as which user, likewise
	// secret is that of his token; empty: he has shown a certificate, or opened a socket.
	secret string
	// legacy is set if the client may be that of an earlier release; see forLegacyClient.
	legacy bool
}

type requesterKey struct{}

func requesterOf(ctx context.Context) requester {
	r, _ := ctx.Value(requesterKey{}).(requester)
	return r
}

// authenticate finds out who makes a request, and whether he may change anything.
func authenticate(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id, secret, err := identify(r)
		who := requester{Identity: id, secret: secret, legacy: isLegacyClient(r)}
		if host := r.Header.Get(localHost); (trust.Identity{Role: trust.RoleAgent, Name: host}).Validate() == nil {
			who.host = host
		}
		if uid, err := strconv.ParseUint(r.Header.Get(localUser), 10, 32); err == nil && who.host != "" {
			who.uid = fmt.Sprint(uid)
		}
		note(r.Context(), "who", id.String())
		if secret != "" {
			note(r.Context(), "token", id.Name)
		}
		if who.uid != "" {
			note(r.Context(), "local", fmt.Sprintf("uid %s on %s", who.uid, who.host))
		}
		switch {
		case err != nil, r.Method == http.MethodGet:
		case id.Role == trust.RoleViewer:
			err = errors.New("permission denied: viewers have read-only access; use an operator " + who.proof())
		case id.Role == trust.RoleAgent:
			err = errors.New("permission denied: agents have read-only access; use an operator certificate (--server, --cert), or add one to the [operator] section of the agent's configuration")
		}
		if err != nil {
			writeProblem(w, http.StatusForbidden, api.CodeForbidden, err.Error())
			return
		}
		next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), requesterKey{}, who)))
	})
}

// identify is who a request's token, its certificate, or the right to open the socket,
// shows; or who a coordinator that passes it on says. secret is that of the token.
func identify(r *http.Request) (id trust.Identity, secret string, err error) {
	if bearer, ok := r.Context().Value(bearerKey{}).(trust.Identity); ok {
		id, secret = bearer, secretOf(r)
	} else if r.TLS == nil {
		return trust.Identity{Role: trust.RoleOperator, Name: "local"}, "", nil
	} else if id, err = trust.Peer(*r.TLS); err != nil {
		return id, "", err
	}
	behalf := r.Header.Get(onBehalfOf)
	if behalf == "" {
		return id, secret, nil
	}
	if id.Role != trust.RoleCoordinator {
		return id, secret, fmt.Errorf("%s cannot make requests on behalf of others", id)
	}
	other, err := trust.ParseIdentity(behalf)
	if err != nil {
		return id, "", fmt.Errorf("header %s: %w", onBehalfOf, err)
	}
	return other, secretOf(r), nil
}

// name is the requester as records and reasons have him.
func (r requester) name() string {
	switch {
	case r.secret != "":
		return r.Name + " (token)"
	case r.uid != "":
		return fmt.Sprintf("%s (uid %s on %s)", r.Name, r.uid, r.host)
	}
	return r.Name
}

// proof is what he has shown.
func (r requester) proof() string {
	if r.secret != "" {
		return "token"
	}
	return "certificate"
}

// source is the host that a process is on: where it is not named, the one that the request was made on.
func (r requester) source(from string) (string, error) {
	if from == "" && r.host == "" {
		return "", invalid(errors.New("from is required: specify the source host"))
	}
	if from == "" {
		from = r.host
	}
	return from, nil
}

func (r requester) hasHost(name string) bool {
	return r.Scope.HasHost(name) && (r.Role != trust.RoleAgent || name == r.Name)
}

func (r requester) forbidden(format string, args ...any) error {
	return newProblem(http.StatusForbidden, api.CodeForbidden, fmt.Sprintf("permission denied for the %s of %s: ", r.proof(), r.Name)+fmt.Sprintf(format, args...))
}

// mayUse reports hosts that are not his; empty ones are none.
func (r requester) mayUse(hosts ...string) error {
	for _, host := range hosts {
		if host != "" && !r.hasHost(host) {
			return r.forbidden("host %s is outside its scope", host)
		}
	}
	return nil
}

// mayManage reports that he may not do with hosts what takes the rights of root there.
func (r requester) mayManage(what string, hosts ...string) error {
	if len(r.Scope.UIDs()) > 0 {
		return r.forbidden("it is restricted to specific users and cannot %s", what)
	}
	return r.mayUse(hosts...)
}

// mayManageAll reports that he may not do what concerns the whole cluster.
func (r requester) mayManageAll(what string) error {
	if !r.seesAll() || r.Role == trust.RoleViewer {
		return r.forbidden("only an unrestricted operator can %s", what)
	}
	return nil
}

// mayKeepSecrets reports that he may not do what would outlast a token.
func (r requester) mayKeepSecrets(what string) error {
	if r.secret != "" {
		return r.forbidden("a certificate is required to %s", what)
	}
	return r.mayManageAll(what)
}

// mayMove returns the options with which he may move a process between two hosts, if he may.
func (r requester) mayMove(from, to string, o migrate.Options) (migrate.Options, error) {
	if err := o.Validate(); err != nil {
		return o, invalid(err)
	}
	if o.CarryFiles != migrate.CarryNone || len(o.WithAddresses) > 0 {
		if err := r.mayManage("copy files or move addresses to a host"); err != nil {
			return o, err
		}
	}
	if at := slices.IndexFunc(o.Users, func(uid uint32) bool { return !r.Scope.HasUser(uid) }); at >= 0 {
		return o, r.forbidden("user %d is outside its scope", o.Users[at])
	}
	if len(o.Users) == 0 {
		o.Users = r.Scope.UIDs()
	}
	if to == migrate.AnyHost { // which is chosen among his
		to = ""
	}
	return o, r.mayUse(from, to)
}

// sees reports whether a migration is any of his business.
func (r requester) sees(m *migrate.Report) bool {
	users := m.Options.Users
	others := len(users) == 0 || slices.ContainsFunc(users, func(uid uint32) bool { return !r.Scope.HasUser(uid) })
	return (r.hasHost(m.From) || m.To != migrate.AnyHost && r.hasHost(m.To)) && (len(r.Scope.UIDs()) == 0 || !others)
}

// shown is a report without what it tells of hosts that are not his.
func (r requester) shown(m migrate.Report) migrate.Report {
	m.Terms.Placement = slices.DeleteFunc(slices.Clone(m.Terms.Placement), func(c migrate.Candidate) bool { return c.Host != "" && !r.hasHost(c.Host) })
	if r.legacy && m.Incomplete && m.State == migrate.StateDone {
		m.State = legacyIncomplete
	}
	return m
}

func (r requester) seesAll() bool { return r.Scope == "" && r.Role != trust.RoleAgent }

// seesDrain: a drain tells of all users' processes.
func (r requester) seesDrain(host string) bool { return r.hasHost(host) && len(r.Scope.UIDs()) == 0 }

// maySeeRules reports who may not read policies and limits. All may whose requests are held to them.
func (r requester) maySeeRules() error {
	if r.Role == trust.RoleAgent {
		return r.forbidden("an agent can only view its own host")
	}
	return nil
}
