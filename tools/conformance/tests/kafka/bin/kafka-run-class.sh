#!/bin/sh
# Stands in for Kafka's script of this name: runs a class or a source file with the fetched jars.
exec java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData -Djava.io.tmpdir="$TMPDIR" \
    -cp "$KAFKA_TOOLS/jars/*${CLASSPATH:+:$CLASSPATH}" "$@"
