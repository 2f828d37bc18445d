<?php

// A site with logins. Only its PHP settings determine where the sessions are stored.

declare(strict_types=1);

// PHP reports a failed read or write of a session only as a warning.
set_error_handler(static function (int $severity, string $message): never {
    throw new ErrorException($message, 0, $severity);
});

session_start();
switch (parse_url($_SERVER['REQUEST_URI'], PHP_URL_PATH)) {
    case '/login':
        session_regenerate_id(true);
        $_SESSION = ['user' => $_GET['user'], 'items' => 0];
        break;
    case '/add':
        $_SESSION['items']++;
        break;
    case '/logout':
        $_SESSION = [];
        session_destroy();
        break;
}
session_write_close();

header('Content-Type: application/json');
echo json_encode((object) $_SESSION);
