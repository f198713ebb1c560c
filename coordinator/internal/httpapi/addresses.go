package httpapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"

	"github.com/danielgtaylor/huma/v2"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/coordinator/addresses"
	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

func (s *Server) registerAddresses(a huma.API) {
	huma.Register(a, huma.Operation{
		OperationID: "addresses", Method: http.MethodGet, Path: "/v1/addresses", Summary: "List service addresses",
	}, func(ctx context.Context, _ *struct{}) (*document[api.Addresses], error) {
		all := append([]migrate.Address{}, s.Addresses.Addresses()...)
		for i := range all {
			all[i].RouteError = s.Router.Failure(all[i].Prefix.Addr())
		}
		return answer(api.Addresses{Addresses: slices.DeleteFunc(all, func(a migrate.Address) bool { return !requesterOf(ctx).hasHost(a.Host) })}, nil)
	})

	huma.Register(a, huma.Operation{
		OperationID: "add-address", Method: http.MethodPost, Path: "/v1/addresses", Summary: "Add a service address",
		Description: "Returns once the address is configured. Safe to repeat; for a routed address, that calls the address hook again.",
	}, func(ctx context.Context, in *struct{ Body api.AddressRequest }) (*document[migrate.Address], error) {
		note(ctx, "service_address", in.Body.Address, logline.KeyHost, in.Body.Host)
		if err := requesterOf(ctx).mayManage("add an address", in.Body.Host); err != nil {
			return nil, err
		}
		p, err := netip.ParsePrefix(in.Body.Address)
		if err != nil {
			return nil, invalid(errors.New("address: expected an IP address with a prefix length, such as 10.0.0.100/24"))
		}
		if err := migrate.ValidateAddress(p); err != nil {
			return nil, invalid(err)
		}
		return answer(s.addAddress(ctx, p, in.Body.Host))
	})

	huma.Register(a, huma.Operation{
		OperationID: "remove-address", Method: http.MethodDelete, Path: "/v1/addresses/{address}", Summary: "Remove a service address",
		Description: "Returns once the address is removed. If the host does not respond or fails, leaving is set " +
			"and the coordinator keeps retrying.",
	}, func(ctx context.Context, in *struct {
		Address string `path:"address" maxLength:"64" example:"10.0.0.100" doc:"IP address without a prefix length"`
		Key     string `header:"Idempotency-Key" maxLength:"200" doc:"A retry with the same key returns the same response"`
	},
	) (*document[migrate.Address], error) {
		address, err := netip.ParseAddr(in.Address)
		if err != nil {
			return nil, invalid(err)
		}
		return answer(s.removeAddress(ctx, address, in.Key))
	})
}

func (s *Server) addAddress(ctx context.Context, p netip.Prefix, host string) (migrate.Address, error) {
	a, err := s.Addresses.Add(ctx, p, host)
	if err != nil || !p.IsSingleIP() {
		return a, err
	}
	return a, routePending(p.Addr(), "added", s.Router.Refresh(ctx, p.Addr()))
}

// routePending reports an address hook that failed after the address was added or removed.
func routePending(a netip.Addr, action string, err error) error {
	if err == nil {
		return nil
	}
	return newProblem(http.StatusBadGateway, api.CodeAddressPending,
		fmt.Sprintf("%s was %s, but its route was not: %v (fix the hook; the coordinator keeps retrying)", a, action, err))
}

func (s *Server) removeAddress(ctx context.Context, address netip.Addr, key string) (migrate.Address, error) {
	const what = "remove an address"
	who, receipt := requesterOf(ctx), receiptOf[migrate.Address](ctx, s, "address", address.String(), key)
	all := s.Addresses.Addresses()
	at := slices.IndexFunc(all, func(a migrate.Address) bool { return a.Prefix.Addr() == address })
	if before, repeated := receipt.read(); repeated && (at < 0 || !before.Since.Equal(all[at].Since)) {
		return before, nil
	}
	if at < 0 {
		return migrate.Address{}, cmp.Or(who.mayManage(what), fmt.Errorf("%w: %s", addresses.ErrNoSuchAddress, address))
	}
	was := all[at]
	if err := who.mayManage(what, was.Host); err != nil {
		return was, err
	}
	was.Leaving = false // when this is read it has left
	if err := receipt.write(ctx, was); err != nil {
		return was, err
	}
	removed, err := s.Addresses.Remove(ctx, address)
	if err != nil || !was.Prefix.IsSingleIP() {
		return removed, err
	}
	return removed, routePending(address, "removed", s.Router.Reconcile(ctx, address))
}

// problemOfAddress says in HTTP what is wrong with a request about an address, or
// returns nil.
func problemOfAddress(err error) error {
	switch {
	case errors.Is(err, addresses.ErrNoSuchAddress):
		return newProblem(http.StatusNotFound, api.CodeNotFound, err.Error())
	case errors.Is(err, migrate.ErrAddressHeld):
		return newProblem(http.StatusConflict, api.CodeAddressHeld, err.Error())
	case errors.Is(err, migrate.ErrAddressTaken):
		return newProblem(http.StatusConflict, api.CodeAddressTaken, err.Error())
	case errors.Is(err, addresses.ErrUnfit):
		return newProblem(http.StatusConflict, api.CodeAddressUnfit, err.Error())
	case errors.Is(err, addresses.ErrPending):
		return newProblem(http.StatusBadGateway, api.CodeAddressPending, err.Error())
	case errors.Is(err, addresses.ErrUnreachable):
		return newProblem(http.StatusBadGateway, api.CodeUnreachable, err.Error())
	}
	return nil
}
