#!/bin/sh
# Answers /cgi-bin/note?TEXT once the text is in the volume. A second copy is in the instance's own files, which a new instance lacks.
set -e
echo "$QUERY_STRING" >>/www/data/notes
echo "$QUERY_STRING" >>/www/own-notes
busybox sync /www/data/notes
printf 'Content-Type: text/plain\r\n\r\nnoted\n'
