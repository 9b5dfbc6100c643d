<?php
// Service for the table of behaviors. service.js answers the same.
$id = '/tmp/seen-' . ($_GET['id'] ?? '');
$count = fn() => file_put_contents($id, 'x', FILE_APPEND);
while (ob_get_level()) ob_end_clean();
switch ($_GET['do'] ?? '') {
case 'cookies':
    for ($at = 0; $at < 10; $at++) header("Set-Cookie: c$at=" . str_repeat('x', 4000), false);
    exit('set');
case 'status':
    header('Location: /next', true, (int) $_GET['code']);
    header('ETag: "1"');
    exit("own page {$_GET['code']}");
case 'header':
    $value = $_SERVER['HTTP_' . strtoupper(strtr($_GET['name'], '-', '_'))] ?? '';
    exit(md5($value) . substr($value, 0, 40));
case 'gzip':
    header('Content-Encoding: gzip');
    exit(gzencode('packed'));
case 'stream':
    header("Content-Type: {$_GET['type']}");
    echo "first\n";
    flush();
    // PHP notices that its client has left only when it writes.
    for ($at = 0; $at < 60; $at++) { sleep(1); echo ' '; flush(); }
    exit("last\n");
case 'slow':
    $count();
    sleep(63);
    exit('late');
case 'big':
    for ($at = 0; $at < 40; $at++) echo str_repeat("\0", 1 << 20);
    $count();
    exit;
case 'begun':
    $count();
    exit;
case 'seen':
    exit((string) strlen((string) @file_get_contents($id)));
case 'client':
    exit(trim("{$_SERVER['REMOTE_ADDR']} {$_SERVER['REQUEST_SCHEME']} {$_SERVER['SERVER_PORT']} " . ($_SERVER['HTTP_FORWARDED'] ?? '')));
default:
    exit("{$_SERVER['REQUEST_METHOD']} " . md5($_SERVER['REQUEST_URI']) . ' ' . md5(file_get_contents('php://input')));
}
