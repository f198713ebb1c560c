# The commands and flags of each program.

programs=("$tree"/bin/{migratectl,migrate-agent,migrate-coordinator})
if [ -d "$tree/kube" ]; then
	go build -C "$tree/kube" -o "$tree/bin/" ./cmd/migrate-kube
	programs+=("$tree/bin/migrate-kube")
fi

previous=/dev/null newest=
for record in "$releases"/*; do
	committed=$(<"$record/committed")
	if [[ $committed < $(<"$out/committed") && $committed > $newest ]]; then
		previous=$record/flags.txt newest=$committed
	fi
done
"$repo/tools/record/list-commands" "$previous" "${programs[@]}" >"$out/flags.txt"
