# Prints the logs of the sensor's current and future containers as they grow. `tail -f` would lag by up to a second.
followed=
while :; do
    for log in $(find /disk/data -path '*sensor*' -name '*.log'); do
        case $followed in *"$log "*) continue ;; esac
        followed="$followed$log "
        while [ -e "$log" ] && cat; do usleep 100000; done < "$log" &
    done
    sleep 2
done
