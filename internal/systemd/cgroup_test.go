package systemd

import "testing"

func TestServiceOf(t *testing.T) {
	for text, want := range map[string][2]string{
		"0::/system.slice/redis.service\n":                                   {"redis.service", ""},
		"1:name=systemd:/\n0::/system.slice/a.slice/b@1.service/x/y\n":       {"b@1.service", "x/y"},
		"0::/user.slice/user-1.slice/user@1.service/app.slice/own.service\n": {},
		"0::/system.slice/docker-1.scope/system.slice/inner.service\n":       {},
		"0::/outside.service\n":                                              {},
		"0::/\n":                                                             {},
		"1:cpu:/system.slice/redis.service\n":                                {},
	} {
		if service, below := ServiceOf(Cgroup([]byte(text))); [2]string{service, below} != want {
			t.Errorf("%q: got %q, %q; want %q", text, service, below, want)
		}
	}
}
