#!/usr/bin/env bash
# Tries the template for PHP on small apps, without Packagist. It is a long run, not for CI.
#
#   scripts/php-projects.sh projects DIR [NAME...]   makes each project that DIR does not have yet
#   scripts/php-projects.sh deploy DIR [NAME...]     deploys each project to the current context twice, and uses its form
#
# The frameworks come from Debian's next release, and each project has them as archives in a repository of Composer.
# `projects` needs root, mmdebstrap, npm and Python. HOLDFAST and CURL name the programs for `deploy`.
set -euo pipefail

PROJECTS=(plain slim laravel symfony)
FRAMEWORKS=php-laravel-framework,php-slim,php-symfony-framework-bundle,php-symfony-runtime,php-symfony-dotenv
FRAMEWORKS+=,php-symfony-yaml,php-symfony-asset,php-symfony-asset-mapper,php-symfony-twig-bundle
FRAMEWORKS+=,php-symfony-security-csrf,php-symfony-console

put() { mkdir -p "$(dirname "$1")" && cat > "$1"; }

# DIR/.trixie runs Composer, and DIR/.forky has the libraries.
debian() {
    [[ -d $dir/.trixie ]] || mmdebstrap --quiet --variant=minbase --include=composer,php-zip,php-xml trixie "$dir/.trixie"
    # A mirror may lag behind a release that changes daily. Its signature is still checked.
    [[ -d $dir/.forky ]] || mmdebstrap --quiet --variant=extract --include="$FRAMEWORKS" \
        --keyring="$dir/.trixie/usr/share/keyrings/debian-archive-keyring.gpg" --aptopt='Acquire::Check-Valid-Until "false"' \
        forky "$dir/.forky" http://deb.debian.org/debian
}

archive() { mkdir -p packages && python3 -m zipfile -c "packages/${1//\//-}.zip" "$work/package" && rm -r "$work/package"; }

# Makes the package NAME of VERSION out of all libraries. It loads the libraries in the further arguments.
package() {
    local libraries=$work/package/src
    mkdir "$work/package" && cp -aL "$dir/.forky/usr/share/php" "$libraries"
    # Laravel looks for its default configuration beside its source.
    mv "$libraries/Illuminate/config" "$work/package"
    # Composer brings its own list of versions, and symfony/runtime becomes a package of its own.
    rm "$libraries/Symfony/Component/Runtime/autoload.php"
    find "$libraries" -name '*autoload*.php' -exec sed -Ei "/Composer.InstalledVersions/d; s|(['\"])/usr/share/php/|DEBIAN_PHP . \1/|g" {} +
    {
        echo "<?php define('DEBIAN_PHP', __DIR__ . '/src'); set_include_path(DEBIAN_PHP);"
        printf "require_once '%s/autoload.php';\n" "${@:3}"
    } > "$work/package/load.php"
    put "$work/package/composer.json" << EOF
{ "name": "$1", "version": "$2", "require": { "php": "^8.2", "ext-dom": "*" }, "autoload": { "files": ["load.php"] } }
EOF
    archive "$1"
}

# Writes composer.json with these further keys, and its lock file.
composer_json() {
    put composer.json << EOF
{
    "repositories": [{ "type": "artifact", "url": "packages" }, { "packagist.org": false }],
    $1
}
EOF
    rm -rf "$dir/.trixie/project" && cp -a . "$dir/.trixie/project"
    chroot "$dir/.trixie" composer update --working-dir=/project --no-install --no-scripts --no-audit --ignore-platform-reqs -n -q
    cp "$dir/.trixie/project/composer.lock" .
}

# Each of these functions fills the current directory. Every app shows a style sheet, a form with a token, and its notes.
project_plain() {
    put style.css <<< 'h1 { color: teal }'
    put index.php << 'EOF'
<?php
session_start();
$_SESSION['token'] ??= bin2hex(random_bytes(16));
$origin = (isset($_SERVER['HTTPS']) ? 'https://' : 'http://') . $_SERVER['HTTP_HOST'];
if ($_POST) {
    if ($_POST['_token'] !== $_SESSION['token']) exit(http_response_code(403));
    $_SESSION['notes'][] = $_POST['note'];
    exit(header("Location: $origin/"));
}
?>
<link rel="stylesheet" href="<?= $origin ?>/style.css"><h1>Notes</h1>
<form method="post"><input name="_token" value="<?= $_SESSION['token'] ?>"><input name="note"></form>
<?= htmlspecialchars(implode(' ', $_SESSION['notes'] ?? [])) ?>
EOF
}

project_slim() {
    package slim/slim 3.12.5 Slim
    put Procfile <<< 'web: heroku-php-apache2 web/'
    put web/style.css <<< 'h1 { color: teal }'
    put web/index.php << 'EOF'
<?php
require __DIR__ . '/../vendor/autoload.php';
session_start();
$_SESSION['token'] ??= bin2hex(random_bytes(16));
$app = new Slim\App();
$app->get('/', fn ($request, $response) => $response->write(
    "<link rel=\"stylesheet\" href=\"{$request->getUri()->getBaseUrl()}/style.css\"><h1>Notes</h1>
    <form method=\"post\" action=\"/notes\"><input name=\"_token\" value=\"$_SESSION[token]\"><input name=\"note\"></form>"
    . htmlspecialchars(implode(' ', $_SESSION['notes'] ?? []))));
$app->post('/notes', function ($request, $response) {
    if ($request->getParam('_token') !== $_SESSION['token']) return $response->withStatus(403);
    $_SESSION['notes'][] = $request->getParam('note');
    return $response->withRedirect('/');
});
$app->run();
EOF
    composer_json '"require": { "slim/slim": "^3.12" }'
}

project_laravel() {
    package laravel/framework 13.0.0 Illuminate
    printf '%s\n' APP_NAME=Notes APP_DEBUG=true DB_CONNECTION=sqlite SESSION_DRIVER=file CACHE_STORE=file > .env.example
    put artisan << 'EOF'
<?php
require __DIR__ . '/vendor/autoload.php';
exit((require __DIR__ . '/bootstrap/app.php')->handleCommand(new Symfony\Component\Console\Input\ArgvInput()));
EOF
    put public/index.php << 'EOF'
<?php
require __DIR__ . '/../vendor/autoload.php';
(require __DIR__ . '/../bootstrap/app.php')->handleRequest(Illuminate\Http\Request::capture());
EOF
    put bootstrap/app.php << 'EOF'
<?php
return Illuminate\Foundation\Application::configure(dirname(__DIR__))
    ->withRouting(web: __DIR__ . '/../routes/web.php')->withMiddleware()->withExceptions()->create();
EOF
    put routes/web.php << 'EOF'
<?php
Route::get('/', fn () => view('notes', ['notes' => DB::table('notes')->pluck('text')]));
Route::post('/notes', function () {
    DB::table('notes')->insert(['text' => request('note')]);
    return redirect('/');
});
EOF
    put database/migrations/2026_01_01_000000_create_notes.php << 'EOF'
<?php
return new class extends Illuminate\Database\Migrations\Migration {
    public function up(): void { Schema::create('notes', fn ($table) => $table->text('text')); }
};
EOF
    put resources/views/notes.blade.php << 'EOF'
@vite('resources/app.css')
<h1>Notes</h1>
<form method="post" action="{{ url('notes') }}">@csrf<input name="note"></form>
{{ $notes->join(' ') }}
EOF
    put resources/app.css <<< 'h1 { color: teal }'
    # Like Wayfinder, this configuration calls the app while it builds.
    put vite.config.js << 'EOF'
import { execSync } from 'node:child_process';
import laravel from 'laravel-vite-plugin';
execSync('php artisan route:list');
export default { plugins: [laravel(['resources/app.css'])] };
EOF
    put package.json <<< '{ "type": "module", "scripts": { "build": "vite build" } }'
    npm install --package-lock-only --save-dev vite laravel-vite-plugin
    mkdir app && touch app/.gitkeep
    composer_json '"require": { "laravel/framework": "^13.0", "ext-gd": "*" }, "autoload": { "psr-4": { "App\\": "app/" } },
    "scripts": { "post-autoload-dump": "@php artisan package:discover" }'
}

project_symfony() {
    package symfony/framework-bundle 7.4.0 Symfony/Bundle/{FrameworkBundle,TwigBundle} \
        Symfony/Component/{Console,Dotenv,Yaml,Asset,AssetMapper,Security/Csrf}
    # This package is a plugin of Composer, which writes vendor/autoload_runtime.php.
    cp -aL "$dir/.forky/usr/share/php/Symfony/Component/Runtime" "$work/package"
    put "$work/package/composer.json" << 'EOF'
{ "name": "symfony/runtime", "version": "7.4.0", "type": "composer-plugin", "require": { "composer-plugin-api": "^2" },
  "autoload": { "psr-4": { "Symfony\\Component\\Runtime\\": "", "Symfony\\Runtime\\Symfony\\Component\\": "Internal/" } },
  "extra": { "class": "Symfony\\Component\\Runtime\\Internal\\ComposerPlugin" } }
EOF
    archive symfony/runtime
    put "$work/package/composer.json" <<< '{ "name": "symfony/asset-mapper", "version": "7.4.0" }'
    archive symfony/asset-mapper

    printf '%s\n' APP_ENV=dev APP_SECRET= TITLE=Notes 'DATABASE_URL="sqlite:///%kernel.project_dir%/var/app.db"' > .env
    put .env.local <<< 'TITLE=Private'
    put .gitignore <<< /.env.local
    put assets/app.css <<< 'h1 { color: teal }'
    put bin/console << 'EOF'
<?php
require dirname(__DIR__) . '/vendor/autoload_runtime.php';
return fn (array $context) => new Symfony\Bundle\FrameworkBundle\Console\Application(
    new App\Kernel($context['APP_ENV'], (bool) $context['APP_DEBUG']));
EOF
    put public/index.php << 'EOF'
<?php
require dirname(__DIR__) . '/vendor/autoload_runtime.php';
return fn (array $context) => new App\Kernel($context['APP_ENV'], (bool) $context['APP_DEBUG']);
EOF
    put config/bundles.php << 'EOF'
<?php
return [Symfony\Bundle\FrameworkBundle\FrameworkBundle::class => ['all' => true], Symfony\Bundle\TwigBundle\TwigBundle::class => ['all' => true]];
EOF
    put config/packages/framework.yaml <<< "framework: { secret: '%env(APP_SECRET)%', session: true, csrf_protection: true, assets: true, asset_mapper: { paths: [assets/] } }"
    put config/services.yaml << 'EOF'
services:
  App\Notes: { autowire: true, autoconfigure: true }
  asset_mapper.importmap.resolver: { class: App\Packages }
EOF
    put importmap.php <<< "<?php return ['greeting' => ['version' => '1.0.0']];"
    # This class stands in for jsDelivr, from which `importmap:install` downloads.
    put src/Packages.php << 'EOF'
<?php
namespace App;
class Packages implements \Symfony\Component\AssetMapper\ImportMap\Resolver\PackageResolverInterface {
    public function resolvePackages(array $packages): array { return []; }
    public function downloadPackages(array $entries, ?callable $progress = null): array {
        return array_map(fn () => ['content' => 'export default 1;', 'dependencies' => [], 'extraFiles' => []], $entries);
    }
}
EOF
    put config/routes.yaml <<< "notes: { path: /, controller: App\\Notes }"
    put src/Kernel.php << 'EOF'
<?php
namespace App;
class Kernel extends \Symfony\Component\HttpKernel\Kernel { use \Symfony\Bundle\FrameworkBundle\Kernel\MicroKernelTrait; }
EOF
    put src/Notes.php << 'EOF'
<?php
namespace App;
class Notes extends \Symfony\Bundle\FrameworkBundle\Controller\AbstractController {
    public function __invoke(\Symfony\Component\HttpFoundation\Request $request) {
        $database = new \PDO(str_replace('sqlite:///', 'sqlite:', $_ENV['DATABASE_URL']));
        $database->exec('create table if not exists notes (text)');
        if ($request->isMethod('POST') && $this->isCsrfTokenValid('note', $request->request->get('_token'))) {
            $database->prepare('insert into notes values (?)')->execute([$request->request->get('note')]);
            return $this->redirectToRoute('notes');
        }
        $notes = $database->query('select text from notes')->fetchAll(\PDO::FETCH_COLUMN);
        return $this->render('notes.html.twig', ['title' => $_ENV['TITLE'], 'notes' => $notes]);
    }
}
EOF
    put templates/notes.html.twig << 'EOF'
<link rel="stylesheet" href="{{ absolute_url(asset('app.css')) }}"><h1>{{ title }}</h1>
<form method="post"><input name="_token" value="{{ csrf_token('note') }}"><input name="note"></form>
{{ notes|join(' ') }}
EOF
    composer_json '"require": { "symfony/framework-bundle": "^7.4", "symfony/runtime": "^7.4", "symfony/asset-mapper": "^7.4" },
    "autoload": { "psr-4": { "App\\": "src/" } }, "config": { "allow-plugins": { "symfony/runtime": true } },
    "scripts": { "post-install-cmd": "@php bin/console importmap:install" }'
}

projects() {
    debian
    for name in "$@"; do
        [[ ! -d $dir/$name ]] || continue
        mkdir "$work/$name"
        (cd "$work/$name" && "project_$name" < /dev/null)
        mv "$work/$name" "$dir"
    done
}

get() { "${CURL:-curl}" -fsSL -m 30 -b "$work/cookies" -c "$work/cookies" "$@"; }
apply() { "${HOLDFAST:-holdfast}" apply --remote --yes --verbose &> "$work/log" || { tail -30 "$work/log"; return 1; }; }
dependencies_image() { grep -Eom 1 'FROM [0-9a-f]{64}' "$work/log"; }

# Deploys the project in the current directory. Any command that fails ends the trial.
try() {
    local note=note-$RANDOM url page sheet token action path dependencies
    apply
    url=$(grep -Eo 'https?://[^ /]+' "$work/log" | tail -1)
    page=$(get "$url/")
    [[ $page == *'<h1>Notes</h1>'* ]]

    # The link must have the scheme of the page.
    sheet=$(grep -Po 'rel="stylesheet" href="\K[^"]+' <<< "$page")
    [[ $sheet == "$url"/* && $(get "$sheet") == *teal* ]]

    token=$(grep -Po 'name="_token" value="\K[^"]+' <<< "$page")
    action=$(grep -Po 'action="[^"]*\K/notes' <<< "$page" || echo /)
    [[ $(get --data-urlencode "_token=$token" -d "note=$note" "$url$action") == *"$note"* ]]

    for path in .env .env.example composer.json vendor/composer/installed.json; do
        if get "$url/$path" 2> /dev/null | grep -E 'APP_|packages'; then return 1; fi
    done

    # A changed file leaves the stage with the packages as it is, and a framework's database keeps the note.
    [[ $1 != symfony ]] || grep -q 'Downloaded 1 package' "$work/log"
    dependencies=$(dependencies_image)
    echo "$note" > changed.txt
    apply
    [[ $(dependencies_image) == "$dependencies" ]]
    [[ $1 != symfony ]] || grep -q 'No assets to install' "$work/log"
    [[ $1 == plain || $1 == slim || $(get "$url/") == *"$note"* ]]
    echo "ok      $1 $url"
}

deploy() {
    trap 'echo "FAILED  $name: $BASH_COMMAND"' ERR
    set -E
    for name in "$@"; do
        cd "$dir/$name"
        try "$name"
    done
}

[[ $# -ge 2 && $1 =~ ^(projects|deploy)$ ]] || { sed -n '4,5s/^# *//p' "$0" >&2; exit 2; }
mkdir -p "$2"
dir=$(realpath "$2")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
[[ $# -gt 2 ]] || set -- "$@" "${PROJECTS[@]}"
"$1" "${@:3}"
