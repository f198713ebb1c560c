# The Go API, the protobuf definitions, the configuration keys, the CRD and the chart's values.

go build -C "$repo/tools/apidiff" -o "$tmp/" golang.org/x/exp/cmd/apidiff
go run -C "$repo" -modfile=tools/go.mod github.com/bufbuild/buf/cmd/buf build "$tree/proto" --exclude-source-info -o "$out/proto.binpb.gz"

# go_api DIR prints the API of a module's public packages.
go_api() {
	env -C "$1" "$tmp/apidiff" -m -w "$tmp/api.zip" "$(go list -C "$1" -m)" >&2
	# The archive's entries overlap, so they compress far better as one stream.
	python3 -c '
import sys, zipfile
with zipfile.ZipFile(sys.argv[1]) as packed, zipfile.ZipFile(sys.stdout.buffer, "w") as stored:
    for name in packed.namelist():
        if "/internal/" not in name:
            stored.writestr(name, packed.read(name))' "$tmp/api.zip" | xz -9
}
go_api "$tree" >"$out/go-api.zip.xz"

# Each daemon's help has an example with every configuration key.
for daemon in agent coordinator; do
	"$tree/bin/migrate-$daemon" --help | sed -En 's/ *#.*//; s/^  ([a-z_]+ = .*|\[[a-z]+\])$/\1/p' >"$out/$daemon.toml"
done

if [ -d "$tree/kube" ]; then
	go_api "$tree/kube" >"$out/kube-api.zip.xz"
	mkdir "$out/chart"
	cp -r "$tree"/deploy/helm/pagurus/{crds,values.yaml,values.schema.json} "$out/chart"
fi
